"""The spans that a sample reads."""

from hypothesis import given
from hypothesis import strategies as st

from kvstore.dashboard.monitor.comparison import MAX_PAGES, PAGE_KEYS
from kvstore.dashboard.monitor.sampling import NO_END, spans
from kvstore.pb import kv_pb2, rpc_pb2


def sample(keys, page_keys, pages):
    keys, plan, page, read = sorted(keys), spans(), None, []
    for _ in range(pages):
        try:
            start, end = plan.send(page)
        except StopIteration:
            break
        inside = [key for key in keys if start <= key and (end == NO_END or key < end)]
        read += inside[:page_keys]
        kvs = [kv_pb2.KeyValue(key=key) for key in inside[:page_keys]]
        page = rpc_pb2.RangeResponse(kvs=kvs, count=len(inside))
    return read


KEYS = st.lists(st.sampled_from(b"\0\1a\xfe\xff"), min_size=1, max_size=5).map(bytes)


@given(st.sets(KEYS, max_size=40), st.integers(1, 4))
def test_an_unlimited_sample_reads_each_key_once(keys, page_keys):
    assert sorted(sample(keys, page_keys, 1000)) == sorted(keys)


def test_a_sample_reaches_beyond_a_large_first_prefix():
    kinds = (b"events", b"leases", b"pods", b"secrets")
    keys = [b"/registry/%s/default/%05d" % (kind, n) for kind in kinds for n in range(2000)]
    assert {key.split(b"/")[2] for key in sample(keys, PAGE_KEYS, MAX_PAGES)} == set(kinds)
