"""Renders the API parts of the references of the Python client, the fixtures and `simulate`."""

import argparse
from collections.abc import Iterator
from types import SimpleNamespace

from kvstore import client, testing
from kvstore.client import blocking, fields
from kvstore.testing import plugin
from kvstore.testing.simulation import plugin as simulation_plugin
from tests.docs.commands import flags_of
from tests.docs.docstrings import anchor, members, of_class, of_function, page, prose

_CLIENT = """\
## API

`AsyncClient` has the same methods as `Client`. Use them with `await`, `async with` or `async for`,
except for `election`, `queue` and `namespace`, which are plain methods.

Every object that has a `close()` method is a context manager: leaving the `with` block closes it.

Every request can raise `Unavailable`, `AuthenticationFailed`, `PermissionDenied` or `Closed`. Every
write can also raise `OutcomeUnknown`, `NoSpace` or `InvalidRequest`. The methods below list their
other errors, and repeat these only to add detail."""


def render_client() -> str:
    parts = [_CLIENT]
    inherited = ("close",)  # its docstring is generic, so each class says what closing does
    parts += of_class(client.Client, constructor=True, without=inherited)
    parts += of_class(blocking.ClientJson)
    parts += of_class(client.Watcher, without=inherited)
    parts += of_class(client.Mirror, without=("items", "values"))
    parts += of_class(client.Lock, without=(*members(client.KV), *inherited))
    for cls in (client.Lease, client.Loss, client.Election, client.Queue, client.Registration):
        parts += of_class(cls, without=inherited)
    for cls in (client.Leadership, client.Job):
        parts += of_class(cls, without=members(client.Lock))
    parts += ["## Transactions", "The type `Operations` means one operation, or a list of them."]
    for cls in (client.Key, client.Put, client.Get, client.Delete, client.Txn, client.TxnResult):
        parts += of_class(cls, constructor=True, without=("result", "outcome"), level=3)
    parts.append("## Values")
    for cls in (client.Entry, client.Event, client.Tls):
        parts += of_class(cls, constructor=True, level=3)
    parts += of_function("prefix_end", client.prefix_end, level=3)
    return page([*parts, *_request_fields(), *_errors(client)])


def render_fixtures() -> str:
    parts = ["## Fixtures"]
    for name, fixture in vars(plugin).items():
        if isinstance(fixture, type(plugin.etcd)) and not name.startswith("_"):
            parts += [f"### `{name}`", *prose(fixture.__doc__)]
    for cls in (testing.Cluster, testing.User, testing.ControlPlane):
        parts += of_class(cls, constructor=True)
    parts += of_class(testing.Injection)
    parts += of_function("wait_until", testing.wait_until)
    return page([*parts, *_errors(testing)])


def render_simulation() -> str:
    real = {name: method.__doc__ for name, method in members(testing.Cluster).items()}
    shared = [n for n, each in members(testing.Simulation).items() if each.__doc__ == real.get(n)]
    links = (f"[`{name}`](fixtures.md#{anchor(f'Cluster.{name}')})" for name in shared)
    parser = argparse.ArgumentParser(add_help=False)
    group = SimpleNamespace(addoption=parser.add_argument)
    simulation_plugin.add_options(SimpleNamespace(getgroup=lambda *_: group))
    return page(
        [
            *of_function("simulate", testing.simulate),
            *of_class(testing.Simulation, without=shared),
            "### Other faults",
            f"These methods take the same arguments as on a real cluster: {', '.join(links)}.",
            "## Options of pytest",
            *flags_of(parser._actions),
        ]
    )


def _request_fields() -> Iterator[str]:
    yield "## Request fields"
    yield "`**fields` takes these fields of etcd's request. None leaves a field empty."
    yield "\n".join(
        f"- `{name}`: " + ", ".join(f"`{field}`" for field in cls.__annotations__)
        for name, cls in vars(fields).items()
        if name.endswith("Fields")
    )


def _errors(package) -> Iterator[str]:
    yield "## Errors"
    for cls in (getattr(package, name) for name in package.__all__):
        if isinstance(cls, type) and issubclass(cls, Exception):
            shown = {"code", "details"} & vars(cls).keys()
            heading, *rest = of_class(cls, without=members(cls).keys() - shown, level=3)
            bases = ", ".join(f"`{base.__name__}`" for base in cls.__bases__)
            yield from (heading, f"Derives from {bases}.", *rest)
