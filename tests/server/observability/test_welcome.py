"""The page for browsers at a client port."""

import asyncio

import pytest

from kvstore.pb.rpc_pb2 import NOSPACE
from kvstore.server.client_port.http import Request
from kvstore.server.membership.cluster import MemberInfo
from kvstore.server.observability.welcome import welcome_page, welcome_routes

MEMBERS = [
    MemberInfo(1, "infra1", ("http://a:2380",), ("http://a:2379",)),
    MemberInfo(2, "<b>2</b>", ("http://b:2380",), ("http://b:2379",)),
    MemberInfo(3, "", ("http://c:2380",)),
]


def test_the_page_names_the_member_the_leader_and_all_endpoints() -> None:
    page = welcome_page(1, 2, MEMBERS)
    assert "This is member <b>infra1</b>" in page
    assert '&lt;b&gt;2&lt;/b&gt;<td>http://b:2379<td><span class="lead">leader' in page
    assert "ETCDCTL_ENDPOINTS=a:2379,b:2379\n" in page
    assert "not started yet" in page


def test_the_page_says_who_is_not_connected() -> None:
    page = welcome_page(2, 2, MEMBERS, lost=[1, 3])
    assert "http://a:2379<td>not connected" in page
    assert page.count("not connected") == 1  # the third has never started


def test_the_page_says_that_there_is_no_leader() -> None:
    page = welcome_page(1, 0, MEMBERS)
    assert "No leader" in page
    assert "follower" not in page


def test_the_page_says_what_tls_takes() -> None:
    secure = MemberInfo(4, "infra4", ("https://d:2380",), ("https://d:2379",))
    assert "ETCDCTL_CACERT" in welcome_page(4, 4, [secure])
    assert "ETCDCTL_CACERT" not in welcome_page(1, 2, MEMBERS)


@pytest.mark.parametrize(
    ("method", "accept", "status"),
    [
        ("GET", b"text/html,application/xhtml+xml;q=0.9,*/*;q=0.8", 200),
        ("GET", b"*/*", 404),
        ("POST", b"text/html", 404),
    ],
)
def test_only_browsers_get_the_page(method: str, accept: bytes, status: int) -> None:
    """For all others there is nothing at this path, as in etcd."""
    serve = welcome_routes(lambda: "the page")["/"]
    answer = asyncio.run(serve(Request(method, "/", {}, {b"accept": accept})))
    assert answer.status == status
    assert (answer.body == b"the page") == (status == 200)


def test_the_page_names_each_kind_of_alarm_once_with_its_remedy() -> None:
    assert "Alarm" not in welcome_page(1, 2, MEMBERS)
    page = welcome_page(1, 2, MEMBERS, alarms=[(1, NOSPACE), (2, NOSPACE)])
    assert page.count("Alarm NOSPACE") == page.count("kvstore alarm disarm") == 1
