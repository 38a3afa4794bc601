"""Find the RPCs that a server does not have, because they came with a later release of etcd."""

import re
from typing import Final

_SINCE: Final = {"Auth/AuthStatus": (3, 5), "KV/RangeStream": (3, 7)}


def absent_rpcs(version_output: str) -> frozenset[str]:
    """Return the RPCs that a server lacks, given its output for ``--version``.

    kvstore lacks none, although it announces a release of etcd that does.
    """
    release = re.search(r"^etcd Version: (\d+)\.(\d+)", version_output, re.MULTILINE)
    if release is None or "kvstore Version: " in version_output:
        return frozenset()
    version = int(release[1]), int(release[2])
    return frozenset(rpc for rpc, since in _SINCE.items() if version < since)
