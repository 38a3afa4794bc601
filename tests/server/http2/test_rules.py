"""Every rule of HTTP/2 that a server can break, on the real port; and etcd breaks more of them."""

from collections.abc import Iterator

import pytest

from tests.server.client_port.service import SERVICE, Running
from tests.server.http2.rules import RULES, Rule


@pytest.fixture(scope="module")
def server() -> Iterator[Running]:
    with Running() as running:
        yield running


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: f"{rule.section}: {rule.text}")
def test_a_rule_is_kept(server: Running, rule: Rule) -> None:
    assert rule.try_on(("127.0.0.1", server.port), SERVICE.encode() + b"echo")
