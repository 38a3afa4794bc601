"""The rule for subclasses of `Client` and `AsyncClient`."""

from typing import Any


def refuse_override_of_call(subclass: Any, client: Any) -> None:
    """Raise TypeError if a subclass has another `call` than its client, even from a mixin.

    Such an override looks like a filter for all requests. As a guard, it would fail silently.
    """
    if subclass.call is not client.call:
        raise TypeError(
            f"{subclass.__name__} overrides {client.__name__}.call, but put, get and the other"
            " methods do not go through call. Remove the override. To see or block all requests,"
            " use a gRPC interceptor"
        )
