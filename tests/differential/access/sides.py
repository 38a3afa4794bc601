"""Sends a request to both servers, and judges their responses."""

from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass, field, replace

from kvstore.cluster.processes.launch import PROGRAM, wait_until
from tests.differential import known as known_without_users
from tests.differential.access import known, older_etcd
from tests.differential.access.callers import ADMIN
from tests.differential.access.fields import Symbol
from tests.differential.access.known import Case
from tests.differential.access.requests import Request
from tests.differential.access.responses import comparable
from tests.differential.access.servers import Keys, Server
from tests.differential.comparison import align_remaining, copied
from tests.differential.sides import ANSWER_SECONDS, Failure
from tests.harness.etcd_programs import etcd_binary
from tests.harness.http_client import ask

WITHHELD = known.WITHHELD + older_etcd.WITHHELD
REPLACED = known.REPLACED + older_etcd.REPLACED
REPEATED = known.REPEATED + older_etcd.REPEATED
EXCUSED = known.EXCUSED + older_etcd.EXCUSED
ANY_READ = Request("Range", key=b"a")


class Difference(AssertionError):
    """The servers differ in a way that is not known."""


@dataclass
class Totals:
    drawn: int = 0
    """Requests from the descriptors."""
    compared: int = 0
    """All requests that both servers got, with those that set up or try effects."""
    served: Counter = field(default_factory=Counter)
    denied: Counter = field(default_factory=Counter)
    known: Counter = field(default_factory=Counter)


def send(server, request, caller):
    return server.send(request, caller)


class Sides(ExitStack):
    """One member of etcd and three of ours, which go through the same states."""

    def __init__(self, folder, totals, *, signed, program=PROGRAM):
        super().__init__()
        self.totals, keys = totals, Keys(folder)
        self.etcd = Server(1, folder / "etcd", [etcd_binary("etcd")], keys, signed=signed)
        self.ours = Server(3, folder / "ours", program, keys, signed=signed)
        self.servers = [self.enter_context(server) for server in (self.ours, self.etcd)]
        self.version = ()
        self._compactions, self._auth_is_on = set(), False

    def start(self):
        for server in self.servers:
            server.start(wait=False)
        for server in self.servers:
            server.wait_ready()
        self.version = tuple(map(int, self.etcd.client(0).status().version.split(".")))
        # All locks and elections in etcd share one internal watch stream, with the credentials of
        # the call that opened it. Otherwise, timing would decide whose token that is.
        self.enter_context(self.etcd.open(ADMIN, Request("Observe", name=b"unused"), None))
        wait_until(self._etcd_watches, ANSWER_SECONDS, "etcd has opened its watch stream")

    def _etcd_watches(self):
        metrics = ask(int(self.etcd.endpoints[0].rpartition(":")[2]), "/metrics").body
        return "mvcc_watcher_total 1" in metrics and "mvcc_slow_watcher_total 0" in metrics

    def call_member(self, number):
        """Send our calls to another member. It catches up first, to be comparable with etcd."""
        self.ours.called = number
        self.ours.send(ANY_READ, ADMIN)

    def set_symbol(self, symbol, value):
        for server in self.servers:
            server.symbols[symbol] = value

    def admin(self, name, /, **fields):
        return self.compare(Request(name, **fields), ADMIN)

    def compare(self, request, caller, how=send):
        """Send a request with `how`, and return our response. Raises `Difference`."""
        ours = comparable(self.ours, request, how(self.ours, request, caller))
        case = Case(request, caller, ours, auth_is_on=self._auth_is_on)
        if self._first(WITHHELD, case):
            return case.ours
        sent = case
        if request.name == "MemberAdd":  # a second voter would cost etcd's one member its quorum
            sent = replace(
                case, request=Request("MemberAdd", **{"isLearner": True} | request.fields)
            )
        for entry in REPLACED:
            sent = self._first([entry], sent) or sent
        case.theirs = comparable(self.etcd, sent.request, how(self.etcd, sent.request, sent.caller))
        if self._first(REPEATED, case):
            case.theirs = comparable(self.etcd, sent.request, how(self.etcd, sent.request, ADMIN))
        self.judge(case)
        if not isinstance(ours, Failure):
            self._note_state(request, ours)
        return ours

    def _note_state(self, request, response):
        if request.name in ("AuthEnable", "AuthDisable"):
            self._auth_is_on = request.name == "AuthEnable"
        if request.name == "Compact":
            self._compactions.add(request.parsed(self.ours.symbols).revision)
        if revision := getattr(getattr(response, "header", None), "revision", 0):
            self.set_symbol(Symbol.REVISION, revision)
            self.set_symbol(Symbol.EARLIER_REVISION, max(revision - 2, 1))

    def judge(self, case):
        totals = self.totals
        totals.compared += 1
        totals.served[case.request.name] += not isinstance(case.ours, Failure)
        totals.denied[case.request.name] += known.is_denied(case.ours)
        align_remaining(case.theirs, case.ours)
        if case.ours == case.theirs or self._first(EXCUSED, case):
            return
        pair = known_without_users.Pair(
            case.request.parsed(self.ours.symbols),
            copied(case.theirs),
            copied(case.ours),
            compacted=max(self._compactions, default=-1),
            compactions=frozenset(self._compactions),
        )
        # Those entries were written for requests that are allowed.
        is_about_access = known.is_denied(case.ours) or known.is_denied(case.theirs)
        used = None if is_about_access else known_without_users.explained(pair, self.version)
        if used is None:
            theirs, ours = (" ".join(str(each).split()) for each in (case.theirs, case.ours))
            raise Difference(f"{case.request} by {case.caller}\n  etcd: {theirs}\n  ours: {ours}")
        totals.known.update(entry.reason for entry in used)

    def _first(self, entries, case):
        """Return the result of the first entry that applies, and count it."""
        for entry in entries:
            if self.version < entry.until and (result := entry.applies(case)):
                self.totals.known[entry.name] += 1
                return result
        return None
