"""The generated references show all of a docstring, and every public method."""

import re

import pytest

from kvstore.client import AsyncClient, Client
from kvstore.testing import Cluster, ControlPlane, Simulation
from tests.docs.docstrings import members, of_class, of_function, signature


@pytest.mark.parametrize("cls", [Client, Cluster, ControlPlane, Simulation])
def test_no_method_and_no_word_of_a_docstring_is_left_out(cls):
    assert set(members(cls)) == {name for name in dir(cls) if not name.startswith("_")}
    shown = iter(re.findall(r"\w+", " ".join(of_class(cls, constructor=True))))
    for each in (cls, cls.__init__, *members(cls).values()):
        for word in re.findall(r"\w+", (each.__doc__ or "").replace("Args:", "")):
            assert word in shown, each  # consumes the iterator, so the order counts


def test_both_clients_have_the_methods_that_the_page_shows():
    assert members(AsyncClient).keys() == members(Client).keys()


def test_a_blocking_wrapper_is_not_shown_as_async():
    expected = "\nsnapshot(*, require_leader: bool = True) -> Iterator[SnapshotResponse]\n"
    assert expected in signature("snapshot", Client.snapshot)
    assert "\nstatus() ->" in signature("status", Client.status)
    assert "\nasync status() ->" in signature("status", AsyncClient.status)


def test_a_function_without_a_docstring_is_refused():
    with pytest.raises(AssertionError, match="bare needs a docstring"):
        list(of_function("bare", lambda: None))
