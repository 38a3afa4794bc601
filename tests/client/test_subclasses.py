"""A subclass may not override `call`, since the other methods would bypass it."""

import pytest

from kvstore.client import AsyncClient, Client

pytestmark = pytest.mark.parametrize("client", [Client, AsyncClient])


class Guard:
    def call(self, name, request, timeout_s=None):
        raise PermissionError(name)


def test_an_override_of_call_is_refused(client):
    plain = type("Plain", (client,), {})
    own = {"call": Guard.call}
    for bases, body in (((client,), own), ((plain,), own), ((Guard, client), {})):
        with pytest.raises(TypeError, match=f"ReadOnly overrides {client.__name__}.call"):
            type("ReadOnly", bases, body)


def test_other_subclasses_are_accepted(client):
    assert type("Own", (client,), {"put": Guard.call}).call is client.call
    assert type("Shadowed", (client, Guard), {}).call is client.call
