"""Two founders that have founded an empty cluster while the third is down with the data."""

import pytest

from kvstore.client import ClientError
from tests.harness.hosts import Host, start_all

STOPPED = "this cluster serves no data"


def founded_anew(members: list[Host]) -> list[Host]:
    """Write the key "old" to a cluster of three, and "new" to the one that replaces it."""
    m1, m2, m3 = members
    m1.client.put("old", "1")
    assert m3.client.value("old") == "1"
    m3.kill(), m1.unmount(), m2.unmount()
    start_all(m1, m2)
    m1.client.put("new", "1")
    return members


def assert_stopped(*members: Host) -> None:
    for host in members:
        client = host.logs(STOPPED).client
        for request in (
            lambda client=client: client.get("old"),
            lambda client=client: client.get("old", serializable=True),
            lambda client=client: client.put("k", "v"),
        ):
            with pytest.raises(ClientError, match="returned with older data"):
                request()
