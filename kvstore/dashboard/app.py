"""The routes of the dashboard, and how errors reach the page."""

import contextlib
import json
import socket
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import Final

from aiohttp import web
from aiohttp.typedefs import Handler

from kvstore import client
from kvstore.client.settings import Settings
from kvstore.dashboard import authorization, edits, events, history, keys, logs, objects
from kvstore.dashboard.arguments import Arguments, Json, Refused, text
from kvstore.dashboard.calls import page as calls_page
from kvstore.dashboard.catalogue import Faults
from kvstore.dashboard.diff import diff
from kvstore.dashboard.faults import Experiments
from kvstore.dashboard.leases import Leases
from kvstore.dashboard.monitor.cluster import ClusterMonitor
from kvstore.dashboard.monitor.commands import exports, on_key
from kvstore.dashboard.monitor.diagnosis import FREE_SPACE
from kvstore.dashboard.monitor.remedies import CHECK_AGAIN, WAIT_LONGER
from kvstore.dashboard.monitor.silence import reason_of
from kvstore.dashboard.monitor.state import Problem
from kvstore.dashboard.monitor.usage import measure
from kvstore.dashboard.observer import as_observer
from kvstore.dashboard.store import Store

Call = Callable[[Arguments], Awaitable[Json]]

STATIC: Final = Path(__file__).with_name("static")
MAX_BODY_BYTES: Final = 64 << 20
"""Largest request body. JSON needs up to six bytes per byte of a value, and a diff has two."""
_TYPES: Final = {".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml"}
_ERRORS: Final[tuple[tuple[type[client.ClientError], int, str], ...]] = (
    (client.OutcomeUnknown, 504, "The change may or may not have happened. Look before you retry"),
    (client.Unavailable, 503, "The cluster did not answer"),
    (client.PermissionDenied, 403, "This user lacks the permission"),
    (client.AuthenticationFailed, 403, "The login failed. Start kvstore ui with a valid --user"),
    (client.Compacted, 410, "That part of the history has been compacted"),
    (client.NoSpace, 507, "The alarm NOSPACE is active. The page Cluster shows what helps"),
    (client.ClientError, 400, "The cluster refused the request"),
)
_READS_OF_A_PREFIX: Final = {"children", "search", "deleted", "usage", "events"}
"""The calls whose prefix the user enters, and so can narrow."""
_CHANGES: Final = {"put", "delete", "delete-prefix", "revoke"}


class Dashboard:
    """Answers the page's requests."""

    def __init__(self, token: str, settings: Settings, write: bool, faults: Faults | None) -> None:
        self._token = token
        self._settings = settings
        self._write = write
        observer = as_observer(settings)
        self._monitor = ClusterMonitor(observer)
        self._store = store = Store(observer, self._monitor)
        self._experiments = Experiments(faults, settings, self._monitor) if faults else None
        leases = Leases(store)
        self._reads: dict[str, Call] = {
            "session": self._session,
            "cluster": self._cluster,
            "children": partial(keys.children, store),
            "search": partial(keys.search, store),
            "key": partial(keys.read, store),
            "versions": partial(history.versions, store),
            "was-deleted": partial(history.was_deleted, store),
            "deleted": partial(history.deleted_keys, store),
            "skipped": partial(events.skipped, store),
            "diff": diff,
            "changes": objects.changes,
            "count": partial(edits.count, store),
            "put-command": edits.put_command,
            "delete-command": edits.delete_command,
            "leases": leases.page,
            "count-leased": leases.count,
            "usage": self._usage,
        }
        self._streams: dict[str, Callable[[Arguments], AsyncGenerator[Json]]] = {
            "events": partial(events.live, store),
            "calls": partial(calls_page.live, observer, self._monitor),
        }
        self._writes: dict[str, Call] = {
            "put": partial(edits.put, store),
            "delete": partial(edits.delete, store),
            "delete-prefix": partial(edits.delete_prefix, store),
            "revoke": leases.revoke,
        }
        if faults:
            self._reads["logs"] = logs.RaftLogs(faults, store).page
        if experiments := self._experiments:
            self._reads |= {"faults": experiments.state, "catalogue": experiments.catalogue}
            self._writes |= {"fault": experiments.inject, "probe": experiments.switch_probe}

    def application(self) -> web.Application:
        app = web.Application(middlewares=[_checked], client_max_size=MAX_BODY_BYTES)
        app.router.add_get("/", self._page)
        app.router.add_post("/api/{name:events|calls}", self._stream)
        app.router.add_post("/api/{name}", self._call)
        for path in STATIC.iterdir():
            if path.suffix in _TYPES:  # the system's MIME types are wrong on some machines
                app.router.add_get(f"/static/{path.name}", partial(_file, path))
        app.on_response_prepare.append(_add_headers)
        return app

    async def aclose(self) -> None:
        if self._experiments:
            await self._experiments.close()
        await self._monitor.close()
        await self._store.close()

    async def _session(self, _: Arguments) -> Json:
        return {
            "write": self._write,
            "faults": self._experiments is not None,
            "user": self._settings.user,
            "exports": exports(self._settings, self._monitor.endpoints),
        }

    async def _cluster(self, _: Arguments) -> Json:
        state = await self._monitor.state()
        self._monitor.compare_if_due()
        problems = [self._advise(problem) for problem in state.problems]
        if self._experiments:
            problems = await self._experiments.advise(problems)
        return asdict(replace(state, problems=problems)) | {"restores": self._monitor.restores}

    async def _usage(self, arguments: Arguments) -> Json:
        prefix = arguments.data("prefix")
        command = on_key("du", text(prefix).partition("\0")[0]) if prefix else "kvstore du"
        usage = await measure(self._store, prefix)
        return asdict(usage) | {"command": command, "free_command": FREE_SPACE}

    def _advise(self, problem: Problem) -> Problem:
        """In advice to rerun ``kvstore status`` with other flags, name ``kvstore ui`` instead."""
        if problem.kind == "login" or problem.command == WAIT_LONGER:
            return replace(problem, command=problem.command.replace(CHECK_AGAIN, "kvstore ui"))
        return problem

    async def _page(self, request: web.Request) -> web.Response:
        admitted = authorization.matches(request.query.get("token", ""), self._token)
        page = (STATIC / ("index.html" if admitted else "locked.html")).read_text("utf-8")
        return web.Response(text=page, content_type="text/html", status=200 if admitted else 401)

    async def _arguments(self, request: web.Request) -> Arguments:
        authorization.check_token(request, self._token)
        try:
            return Arguments(json.loads(await request.read() or b"{}"))
        except ValueError, RecursionError:
            raise Refused(400, "The request is not valid JSON.") from None

    async def _call(self, request: web.Request) -> web.Response:
        name = request.match_info["name"]
        arguments = await self._arguments(request)
        if name in self._writes and not self._write:
            raise Refused(403, "The dashboard is read-only. Start it with --write.")
        if (call := self._reads.get(name) or self._writes.get(name)) is None:
            raise Refused(404, "There is no such call.")
        return web.json_response(await call(arguments))

    async def _stream(self, request: web.Request) -> web.StreamResponse:
        """Stream one line of JSON per batch. For a slow page, more events or calls are skipped."""
        batches = self._streams[request.match_info["name"]](await self._arguments(request))
        response = web.StreamResponse(headers={"Content-Type": "application/x-ndjson"})
        with contextlib.suppress(ConnectionError):
            await response.prepare(request)
            try:
                async with contextlib.aclosing(batches):
                    async for batch in batches:
                        await response.write(json.dumps(batch).encode() + b"\n")
            except client.ClientError as error:
                rolled_back = isinstance(error, client.RolledBack)
                last = {"error": str(_refusal(error, "events")), "rolled_back": rolled_back}
                await response.write(json.dumps(last).encode() + b"\n")
            except Refused as error:
                await response.write(json.dumps({"error": str(error)}).encode() + b"\n")
        return response


async def _file(path: Path, _: web.Request) -> web.FileResponse:
    return web.FileResponse(path, headers={"Content-Type": f"{_TYPES[path.suffix]}; charset=utf-8"})


async def _add_headers(_: web.Request, response: web.StreamResponse) -> None:
    response.headers.update(authorization.HEADERS)


def _refusal(error: client.ClientError, call: str) -> Refused:
    status, advice = next(row[1:] for row in _ERRORS if isinstance(error, row[0]))
    message = f"{advice} ({reason_of(error)})."
    if isinstance(error, client.PermissionDenied) and call in _READS_OF_A_PREFIX:
        message += " Enter a prefix that this user may read."
    if isinstance(error, client.Unavailable) and call in _CHANGES:
        message += " This attempt changed nothing."
    return Refused(status, message)


@web.middleware
async def _checked(request: web.Request, handler: Handler) -> web.StreamResponse:
    try:
        authorization.check_source(request)
        return await handler(request)
    except client.ClientError as error:
        refused = _refusal(error, request.match_info.get("name", ""))
    except Refused as error:
        refused = error
    return web.json_response({"error": str(refused), **refused.details}, status=refused.status)


@contextlib.asynccontextmanager
async def serving(
    listener: socket.socket, token: str, settings: Settings, *, write: bool, faults: Faults | None
) -> AsyncIterator[None]:
    """Serve the dashboard on a listening socket. Raises InvalidSetting or OSError."""
    async with contextlib.aclosing(Dashboard(token, settings, write, faults)) as dashboard:
        runner = web.AppRunner(
            dashboard.application(),
            access_log=None,
            handler_cancellation=True,  # a closed page ends its watch or replay
            shutdown_timeout=0.1,
        )
        await runner.setup()
        try:
            await web.SockSite(runner, listener).start()
            yield
        finally:
            await runner.cleanup()
