"""Users of other Python clients can import kvstore in any order, and test with its fixtures."""

import pytest

from tests.clients.install import PYTHON_ETCD3

PUTS = {
    "etcd3": """
with etcd3.client(host, port, timeout=60) as client:
    client.put("key", "value", lease=client.lease(600))
""",
    "aetcd": """
async def put():
    async with aetcd.Client(host, port, timeout=60) as client:
        await client.put(b"key", b"value")
asyncio.run(put())
""",
    "etcd3gw": """
client = etcd3gw.client(host, port, timeout=60)
client.put("key", "value")
""",
}
TEST = """
import asyncio, os, pickle
os.environ["PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION"] = {implementation!r}  # after plugins load
import {modules}

def test_it(etcd):
    host, port = etcd.endpoints[0].removeprefix("http://").split(":")
    port = int(port)
    {put}
    response = etcd.client(timeout_s=60).get("key")
    assert pickle.loads(pickle.dumps(response)).kvs[0].value == b"value"
"""


@pytest.mark.parametrize("order", ["{}, kvstore.client", "kvstore.client, {}"])
@pytest.mark.parametrize(
    ("client", "implementation"),
    [
        ("etcd3", "python"),  # its generated code is too old for the other one
        ("aetcd", "python"),
        ("aetcd", "upb"),
        ("etcd3gw", "python"),
        ("etcd3gw", "upb"),
    ],
)
def test_the_fixture_serves_another_client(pytester, monkeypatch, client, implementation, order):
    if client == "etcd3" and not PYTHON_ETCD3.exists():
        pytest.skip("python-etcd3 is not installed: run `make tools`")
    monkeypatch.setenv("PYTHONPATH", str(PYTHON_ETCD3))
    put = PUTS[client].replace("\n", "\n    ")
    modules = order.format(client)
    pytester.makepyfile(TEST.format(implementation=implementation, modules=modules, put=put))
    pytester.runpytest_subprocess(timeout=120).assert_outcomes(passed=1)
