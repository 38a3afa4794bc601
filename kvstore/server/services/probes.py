"""/livez and /readyz: named checks, run together or one at a time (HTP-03, HTP-04).

The server supplies the checks; this module serves the requests and formats the responses. Checks
run in the given order, even after one has failed.
"""

import logging
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

from kvstore.server.client_port.exchange import TEXT, Response, error
from kvstore.server.client_port.http import Handler, Request, get_only

Check = Callable[[], Awaitable[str]]
"""Returns the reason why the check fails; empty if it passes."""

SUCCESS: Final = "success"
FAILURE: Final = "error"

log = logging.getLogger(__name__)


@dataclass(slots=True)
class ProbeCounts:
    """Results of the checks so far.

    Attributes:
        last: (probe, check) -> 1 if it passed the last time, else 0.
        results: (probe, check, ``success`` or ``error``) -> count.
    """

    last: dict[tuple[str, ...], float] = field(default_factory=dict)
    results: dict[tuple[str, ...], float] = field(default_factory=dict)

    def count(self, probe: str, check: str, passed: bool) -> None:
        self.last[probe, check] = float(passed)
        key = probe, check, SUCCESS if passed else FAILURE
        self.results[key] = self.results.get(key, 0.0) + 1


def probe_routes(
    probe: str, checks: Mapping[str, Check], counts: ProbeCounts
) -> dict[str, Handler]:
    """Return the routes ``/<probe>`` and ``/<probe>/<check>``."""

    async def run(names: list[str], request: Request) -> Response:
        failed = False
        lines = []
        for name in names:
            reason = await checks[name]()
            counts.count(probe, name, not reason)
            failed = failed or bool(reason)
            lines.append(f"[-]{name} failed: {reason}\n" if reason else f"[+]{name} ok\n")
        text = "".join(lines)
        if failed:
            log.warning("probe failed", extra={"path": request.path, "reason": text})
            return error(503, text)
        shown = text if "verbose" in request.query else ""
        headers = (("x-content-type-options", "nosniff"),)
        return Response(f"{shown}ok\n".encode(), 200, TEXT, headers)

    async def all_checks(request: Request) -> Response:
        excluded = request.query.get("exclude", [])
        return await run([name for name in checks if name not in excluded], request)

    def one_check(name: str) -> Handler:
        async def serve(request: Request) -> Response:
            return await run([name], request)

        return serve

    routes = {f"/{probe}/{name}": get_only(one_check(name)) for name in checks}
    return {f"/{probe}": get_only(all_checks), **routes}
