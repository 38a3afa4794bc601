"""A member does not start with a callback missing, on a real machine or in the simulator."""

import ast
import asyncio
import inspect
from contextlib import closing

import pytest

from kvstore.server.bootstrap import datadir
from kvstore.server.config.config import Config
from kvstore.server.main import process, wiring
from kvstore.server.main.assembly import Parts
from kvstore.server.main.outside import Machine
from tests.harness.scenario import Scenario

SOURCE = inspect.getsource(wiring.connect)


def assigned(node):
    """Yield the attributes that a function assigns itself, outside the callbacks it defines."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.Attribute) and isinstance(child.ctx, ast.Store):
            yield child
        elif not isinstance(child, ast.FunctionDef):
            yield from assigned(child)


@pytest.fixture(params=list(map(ast.unparse, assigned(ast.parse(SOURCE).body[0]))))
def forgotten(request, monkeypatch):
    """Leave one assignment out of `connect`, and return the attribute's name."""

    class Forget(ast.NodeTransformer):
        def visit_Attribute(self, node):
            is_target = isinstance(node.ctx, ast.Store) and ast.unparse(node) == request.param
            return ast.Name("_", ast.Store()) if is_target else node

    names = {**vars(wiring), "Server": process.Server}
    exec(ast.unparse(Forget().visit(ast.parse(SOURCE))), names)
    monkeypatch.setattr(process, "connect", names["connect"])
    return request.param.rpartition(".")[2]


def test_a_start_fails_and_names_the_missing_callback(tmp_path, forgotten):
    config = Config(data_dir=str(tmp_path), unsafe_no_fsync=True)
    state, wal = datadir.open_state(config)

    async def start():
        parts = Parts(config, state, Machine(config, wal))
        try:
            process.Server(parts)
        finally:
            await parts.log.close()

    with closing(state.backend), pytest.raises(RuntimeError, match=rf"assign \w+\.{forgotten}$"):
        asyncio.run(start())


def test_a_simulated_start_fails_too(forgotten):
    with pytest.raises(RuntimeError, match=rf"assign \w+\.{forgotten}$"):
        Scenario(1)
