"""The page that a browser gets on a client port: what this server is, and example commands.

Other clients get etcd's "404 page not found" at the same path. The page is one small file without
scripts; a click selects the commands.
"""

from collections.abc import Callable, Container, Sequence
from html import escape
from typing import Final

from kvstore.api.version import VERSION, own_version
from kvstore.pb.rpc_pb2 import AlarmType
from kvstore.server.apply.alarms import ADVICE
from kvstore.server.client_port.exchange import Response, error
from kvstore.server.client_port.http import Handler, Request
from kvstore.server.membership.cluster import MemberInfo

HTML: Final = "text/html; charset=utf-8"
DASHBOARD_VARIABLE: Final = "KVSTORE_DASHBOARD_URL"
"""Set by ``kvstore local`` for its members."""

_STYLE: Final = """
:root { color-scheme: light dark; --fg: #1b1f24; --dim: #5b6470; --line: #d5d9e0; --card: #f6f7f9;
  --bg: #fff; --lead: #1f7a4a }
@media (prefers-color-scheme: dark) { :root { --fg: #e4e7ec; --dim: #9aa3af; --line: #333a44;
  --card: #1c2127; --bg: #14171b; --lead: #5ecb93 } }
body { background: var(--bg); color: var(--fg); font: 16px/1.55 system-ui, sans-serif;
  max-width: 44em; margin: 0 auto; padding: 2.5em 1.2em }
h1 { font-size: 1.7em; margin: 0 } h2 { font-size: 1.05em; margin: 2.2em 0 .6em }
p { margin: .4em 0 } .dim { color: var(--dim) } a { color: inherit }
table { border-collapse: collapse; width: 100% }
td { padding: .45em .8em .45em 0; border-bottom: 1px solid var(--line); overflow-wrap: anywhere }
td:last-child { padding-right: 0; text-align: right } .lead { color: var(--lead); font-weight: 600 }
code { background: var(--card); border: 1px solid var(--line); border-radius: 6px; display: block;
  font: 14px/1.7 ui-monospace, monospace; margin: .6em 0 1.1em;
  overflow-wrap: anywhere; padding: .7em .9em; user-select: all; white-space: pre-wrap }
"""

_SECURE: Final = """
<p class="dim">This cluster uses TLS. So first set <b>ETCDCTL_CACERT</b> to the file of its
authority and, if it asks for certificates, <b>ETCDCTL_CERT</b> and <b>ETCDCTL_KEY</b> to yours.
curl has --cacert, --cert and --key.</p>"""


def welcome_page(
    here: int,
    leader: int,
    members: Sequence[MemberInfo],
    lost: Container[int] = (),
    alarms: Sequence[tuple[int, int]] = (),
    dashboard: str = "",
) -> str:
    """Return the welcome page as HTML.

    Args:
        here: id of the member that serves the page.
        leader: id of the leader, 0 if there is none.
        lost: ids of members that are not connected to this one.
        alarms: (member id, type) of the raised alarms.
        dashboard: the address of a running ``kvstore ui``, without its token.
    """
    name = next((member.name for member in members if member.id == here), "")
    endpoints = [member.client_urls[0] for member in members if member.client_urls]
    endpoint_list = ",".join(url.removeprefix("http://") for url in endpoints)
    noun = "member" if len(members) == 1 else "members"
    state = (
        f"{len(members)} {noun}"
        if leader
        else "No leader: nothing can be written until a majority of the members is connected"
    )
    commands = (
        f"export ETCDCTL_ENDPOINTS={endpoint_list}",
        "kvstore put greeting hello",
        "kvstore get greeting",
        "kvstore watch greeting --rev=1",
    )
    curl = (
        f"""curl {endpoints[0] if endpoints else ""}/v3/kv/range -d '{{"key": "Z3JlZXRpbmc="}}'"""
    )
    tls_html = _SECURE if any(url.startswith("https://") for url in endpoints) else ""
    alarms_html = "".join(
        f'\n<p role="alert"><b>Alarm {AlarmType.Name(alarm)}:</b> {escape(ADVICE[alarm])}.</p>'
        for alarm in sorted({alarm for _, alarm in alarms})
    )
    dashboard_html = (
        f'Keys, history and faults are in the <a href="{escape(dashboard)}">dashboard</a>.'
        if dashboard.startswith("http://")
        else "For a dashboard with keys and their history, run <b>kvstore ui</b>."
    )
    return f"""<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<title>{escape(name)} – kvstore</title>
<style>{_STYLE}</style>
<h1>kvstore</h1>
<p>A key-value store that speaks etcd's API. This is member <b>{escape(name)}</b>; programs connect
to it at this address.</p>
<p class="dim">kvstore {escape(own_version())}, compatible with etcd {VERSION}</p>
<h2>{state}</h2>{alarms_html}
<table>{"".join(_row(member, here, leader, lost) for member in members)}</table>
<p>{dashboard_html}</p>
<h2>Try it in a terminal</h2>{tls_html}
<code>{escape(chr(10).join(commands))}</code>
<p class="dim">In a clone, the program is .venv/bin/kvstore. <b>etcdctl</b> works in its place.
So does curl, with keys and values in base64:</p>
<code>{escape(curl)}</code>
<p class="dim">More here: <a href="/health">health</a>, <a href="/metrics">metrics</a>,
<a href="/version">version</a></p>
</html>
"""


def _row(member: MemberInfo, here: int, leader: int, lost: Container[int]) -> str:
    url = escape(member.client_urls[0]) if member.client_urls else "not started yet"
    role = "learner" if member.is_learner else "follower" if leader else ""
    if member.id == leader:
        role = '<span class="lead">leader</span>'
    elif member.id in lost and member.client_urls:
        role = "not connected"
    name = f"<b>{escape(member.name)}</b>" if member.id == here else escape(member.name)
    return f"<tr><td>{name}<td>{url}<td>{role}"


def welcome_routes(page: Callable[[], str]) -> dict[str, Handler]:
    """Return the route of the page, which is served only to browsers."""

    async def serve(request: Request) -> Response:
        if request.method != "GET" or b"text/html" not in request.headers.get(b"accept", b""):
            return error(404, "404 page not found")
        return Response(
            page().encode(), content_type=HTML, headers=(("cache-control", "no-store"),)
        )

    return {"/": serve}
