"""The table of kinds agrees with the RPCs, their permission rules and the state machine."""

import pytest

from kvstore.api.rpcs import rpcs_of
from kvstore.server.auth.checks import RULES
from kvstore.server.formats import LEVEL
from kvstore.server.node.request import KINDS, Kind
from tests.server.node.replica import Replica


def test_every_kind_has_a_row_with_its_own_name_and_a_known_level():
    assert set(KINDS) == set(Kind)
    assert len({spec.name for spec in KINDS.values()}) == len(Kind)
    assert {spec.level for spec in KINDS.values()} <= set(range(1, LEVEL + 1))


def test_every_kind_has_exactly_one_handler():
    machine = Replica().machine
    assert sorted([*machine.handlers, *machine._change_handlers]) == sorted(Kind)


@pytest.mark.parametrize("kind", [kind for kind in KINDS if KINDS[kind].rpc and kind != Kind.AUTH])
def test_a_clients_kind_names_an_rpc_that_has_a_rule_and_takes_its_message(kind):
    service, name = KINDS[kind].rpc.split("/")
    (rpc,) = (rpc for rpc in rpcs_of(service) if rpc.name == name)
    assert rpc.path in RULES
    assert KINDS[kind].message in (rpc.request, None)
