"""Commits keep up with writes: the event loop leaves time to one that is late."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from threading import Event
from types import SimpleNamespace

import pytest

from kvstore.server.maintenance import backend_thread
from kvstore.server.maintenance.backend_thread import BackendThread


@pytest.mark.parametrize("ends", [True, False])
def test_a_due_commit_waits_for_the_running_one_but_only_for_a_moment(monkeypatch, ends):
    if ends:
        monkeypatch.setattr(backend_thread, "YIELD_S", 60.0)
    began, may_end, ended = Event(), Event(), Event()

    def commit():
        began.set()
        may_end.wait(60)
        ended.set()

    member = SimpleNamespace(
        has_uncommitted=True,
        machine=SimpleNamespace(between_entries=lambda look: look()),
        begin_commit=lambda: commit,
        end_commit=lambda: None,
    )

    async def scenario(executor):
        thread = BackendThread(member, None, lambda seconds: None, executor)
        committing = asyncio.ensure_future(thread.commit())
        await asyncio.to_thread(began.wait, 60)
        if ends:
            may_end.set()
        thread.commit_due()
        assert ended.is_set() == ends
        may_end.set()
        await committing

    with ThreadPoolExecutor(1) as executor:
        asyncio.run(scenario(executor))
