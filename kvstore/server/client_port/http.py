"""Plain HTTP paths: /health, /version, /debug/vars, /metrics, and etcd's plain-text errors.

The callables passed in supply the content; this module decides only its form (HTP-01..06). Routes
are exact paths and whole prefixes: for a dozen paths, a dict is easier to read than a route tree.
"""

import gzip
import json
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, NamedTuple
from urllib.parse import parse_qs

from kvstore.server.client_port.exchange import Exchange, HttpApp, Response, error, respond

METRICS_TEXT: Final = "text/plain; version=0.0.4; charset=utf-8"


class Request(NamedTuple):
    """A request as handlers see it. ``query`` maps each parameter to its values, in order."""

    method: str
    path: str
    query: Mapping[str, list[str]]
    headers: Mapping[bytes, bytes]


Handler = Callable[[Request], Awaitable[Response]]
Health = Callable[[frozenset[str], bool], Awaitable[tuple[bool, str]]]
"""(excluded alarm names, serializable) -> (healthy, reason); the reason is empty if healthy."""


def get_only(handler: Handler) -> Handler:
    """Refuse every method except GET with 405, even HEAD, as etcd's handlers do."""

    async def checked(request: Request) -> Response:
        if request.method != "GET":
            return error(405, "Method Not Allowed", [("allow", "GET")])
        return await handler(request)

    return checked


class HttpRouter:
    """An application that maps exact paths to handlers. All others get "404 page not found"."""

    def __init__(self, routes: Mapping[str, Handler]) -> None:
        self._routes = dict(routes)
        self._mounted: dict[str, HttpApp] = {}

    def mount(self, prefix: str, app: HttpApp) -> None:
        """Let ``app`` serve all paths below ``prefix``, one segment with its slashes (``/v3/``)."""
        self._mounted[prefix] = app

    async def __call__(self, exchange: Exchange) -> None:
        """Answer one request. Its body is not read, because no route here needs one."""
        path = exchange.path
        mounted = self._mounted.get(path[: path.find("/", 1) + 1])
        if mounted is not None:
            await mounted(exchange)
            return
        handler = self._routes.get(path)
        response = error(404, "404 page not found")
        if handler is not None:
            query = parse_qs(exchange.query, keep_blank_values=True)
            request = Request(exchange.method, path, query, dict(exchange.fields))
            response = await handler(request)
        await respond(exchange, response)


def health_routes(health: Health) -> dict[str, Handler]:

    async def serve(request: Request) -> Response:
        excluded = frozenset(request.query.get("exclude", ()))
        serializable = request.query.get("serializable", [""])[0] == "true"
        healthy, reason = await health(excluded, serializable)
        body = _go_json({"health": "true" if healthy else "false", "reason": reason})
        return Response(body.encode()) if healthy else error(503, body)

    return {"/health": get_only(serve)}


def status_routes(
    *, version: Callable[[], Mapping[str, str]], variables: Callable[[], bytes]
) -> dict[str, Handler]:
    """Return the routes of /version and /debug/vars.

    Args:
        version: returns ``etcdserver``, ``etcdcluster`` and ``storage``, in this order (HTP-06).
        variables: returns a JSON object.
    """

    async def serve_version(request: Request) -> Response:
        return Response(_go_json(version()).encode(), content_type="application/json")

    async def serve_variables(request: Request) -> Response:
        return Response(variables(), content_type="application/json; charset=utf-8")

    return {"/version": get_only(serve_version), "/debug/vars": get_only(serve_variables)}


def metrics_routes(metrics: Callable[[], bytes]) -> dict[str, Handler]:
    """Return the route of /metrics: Prometheus' text exposition, format 0.0.4."""

    last = packed = b""

    async def serve(request: Request) -> Response:
        nonlocal last, packed
        body = metrics()
        vary = ("vary", "accept-encoding")
        if not _accepts_gzip(request.headers.get(b"accept-encoding", b"")):
            return Response(body, 200, METRICS_TEXT, (vary,))
        if body is not last:
            packed = gzip.compress(body, compresslevel=1, mtime=0)
            last = body
        return Response(packed, 200, METRICS_TEXT, (vary, ("content-encoding", "gzip")))

    return {"/metrics": serve}


def _accepts_gzip(accept_encoding: bytes) -> bool:
    for item in accept_encoding.split(b","):
        name, _, parameters = item.partition(b";")
        if name.strip() == b"gzip":
            return parameters.replace(b" ", b"") not in (b"q=0", b"q=0.0")
    return False


def _go_json(value: Mapping[str, Any]) -> str:
    """Return compact JSON, escaped as Go's encoding/json does it."""
    text = json.dumps(value, separators=(",", ":"), ensure_ascii=False)
    for char in "<>&\u2028\u2029":
        text = text.replace(char, f"\\u{ord(char):04x}")
    return text
