"""Fixtures: one server for a module's tests, a raw client for each test."""

from collections.abc import Iterator

import grpc
import pytest

from tests.harness.direct import DIRECT
from tests.server.client_port.service import RawClient, Running


@pytest.fixture(scope="module")
def module_server() -> Iterator[Running]:
    with Running() as running:
        yield running


@pytest.fixture
def server(module_server: Running) -> Running:
    """The module's server with an empty ``seen`` queue and ``release`` not set."""
    module_server.service.seen.queue.clear()
    module_server.on_loop(module_server.service.release.clear)
    return module_server


@pytest.fixture
def client(server: Running) -> Iterator[RawClient]:
    raw = RawClient(server.port)
    yield raw
    raw.close()


@pytest.fixture
def channel(server: Running) -> Iterator[grpc.Channel]:
    with grpc.insecure_channel(f"127.0.0.1:{server.port}", DIRECT) as opened:
        yield opened
