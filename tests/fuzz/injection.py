"""Raises an exception at one line after another of a real member's client side.

The member must log it and go on. At most one connection may notice, and it must not hang. A write
that was refused must be absent, and one that was acknowledged must be there.

    python -m tests.fuzz.injection SETUP SEED [COUNT]
"""

import re
import ssl
import sys
import tempfile
from collections import Counter, defaultdict
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from random import Random
from types import SimpleNamespace

from kvstore.cluster.processes.launch import wait_until
from kvstore.testing import Cluster
from tests.fuzz import visits
from tests.fuzz.tripwire import PROGRAM, remote_control
from tests.fuzz.visits import BROKEN, LEASE, SHARED, VISITS, Grpc, Http1, Refused

CLIENT_SIDE = ("client_port/", "gateway/", "http2/", "services/")
WITHOUT_OWNER = {"Callers.revision", "Callers.users_changed", "OpenCalls.recheck", "Deadlines._end"}
"""Functions that run for no connection. The first three work for the core, so they are fatal. If
the last fails, calls outlive their deadline until their clients cancel them."""
SETUPS = {
    "plain": {"size": 1},
    "secure": {"size": 1, "tls": True, "users": {"app": "secret"}},
    "follower": {"size": 3},
}
EVERYTHING = {"key": SHARED, "range_end": b"shared0"}


class Bystanders:
    """Two clients that stay connected. Both watch all writes, and one writes and renews a lease."""

    def __init__(self, place):
        self._stack = ExitStack()
        self.grpc = self._stack.enter_context(closing(Grpc(place)))
        self._json = self._stack.enter_context(closing(Http1(place)))
        self._watch = self.grpc.begin("Watch/Watch", create_request=EVERYTHING)
        self._renewals = self.grpc.begin("Lease/LeaseKeepAlive", ID=LEASE)
        assert self.grpc.next(self._watch).created
        self.grpc.next(self._renewals)
        self._json.request(self._json.send("/v3/watch", create_request=EVERYTHING))
        self._json.head()
        self._json.chunk()
        self.close = self._stack.close

    def begin(self):
        """Send requests that the member will serve together with those of a visit."""
        self._read = self.grpc.begin("KV/Range", key=b"many/0")
        self.grpc.more(self._renewals, ID=LEASE)
        self.grpc.flush()

    def _end(self):
        assert self.grpc.next(self._read).count == 1
        assert self.grpc.next(self._renewals).TTL

    def check_grpc(self):
        """Return the keys that were written since the last check."""
        self._end()
        self.begin()  # a stream may have failed after its last response
        self._end()
        last, keys = self.grpc.put(), []
        while last not in keys:
            keys += [event.kv.key for event in self.grpc.next(self._watch).events]
        return keys

    def check_json(self, last):
        while visits._b64(last).encode() not in self._json.chunk():
            pass


class Trials:
    """A member, and the visits that pass each of its points."""

    def __init__(self, cluster, stack, names):
        self.member = cluster.members[(cluster.followers() or [0])[0]]
        self.order = stack.enter_context(remote_control(self.member))
        self._log = stack.enter_context(self.member.log_path.open())
        context = cluster.tls and ssl.create_default_context(cafile=cluster.tls.cacert)
        port = int(self.member.endpoint.rpartition(":")[2])
        self.place = place = SimpleNamespace(port=port, context=context, token="")
        with closing(Grpc(place)) as link:
            if cluster.root_password:
                login = link.call("Auth/Authenticate", name="root", password=cluster.root_password)
                place.token = link.token = login.token
            link.call("Lease/LeaseGrant", ID=LEASE, TTL=100_000)
            for batch in range(20):
                puts = [{"key": b"many/%d" % (128 * batch + n)} for n in range(128)]
                link.call("KV/Txn", success=[{"request_put": put} for put in puts])
        self._bystanders = Bystanders(place)
        stack.callback(lambda: self._bystanders.close())
        self.ways = defaultdict(list)
        for name in names:
            for defers in (False, True):
                self.order("defer", defers)
                self._visit(name)  # the first time imports modules and fills caches
                self.order("record")
                assert self._visit(name) == []
                for point in self.order("recorded"):
                    self.ways[tuple(point)].append((name, defers))

    def _visit(self, name, end=lambda: None):
        """Make a visit, then call `end`. Return what has become of the connections that noticed."""
        kind, steps = VISITS[name]
        noticed, link, refused = [], None, None
        bystanders = self._bystanders
        bystanders.begin()
        try:
            with closing(link := kind(self.place)):
                steps(link)
        except BROKEN:
            noticed.append("visitor cut off")
            visits.forget_tls_errors()
        except Refused as refusal:
            assert "internal error" in str(refusal) or "500" in str(refusal), refusal
            noticed.append("visitor refused")
            refused = link.unanswered
        finally:
            end()
        written = link.written if link else {}
        try:
            keys = bystanders.check_grpc()
            assert set(written) <= set(keys), "a watch has missed a write"
            bystanders.check_json(keys[-1])
        except (*BROKEN, Refused) as error:
            assert noticed == [], f"a bystander has noticed too: {error!r}"
            noticed.append("bystander")
            bystanders.close()
            visits.forget_tls_errors()
            self._bystanders = Bystanders(self.place)
        link = self._bystanders.grpc
        assert refused is None or link.get(refused) == [], "a refused write was applied"
        for key, value in written.items():
            assert link.call("KV/DeleteRange", key=key, prev_kv=True).prev_kvs[0].value == value
        return noticed

    def attempt(self, point, random):
        """Raise an exception at a point during a visit, and return what has happened."""
        for skips in (random.choice((0, 1, 2)), 0, 0):
            if outcome := self.raise_at(point, *random.choice(self.ways[point]), skips):
                return outcome
        return "not reached"

    def raise_at(self, point, name, defers, skips):
        """Make one visit, and return what has happened, or None if it has missed the point."""
        self.last_visit = name, defers
        self.order("defer", defers)
        self._log.read()
        self.order("arm", point, skips)
        tripped = []
        noticed = self._visit(name, lambda: tripped.append(self.order("disarm")))
        assert len(noticed) <= sum(tripped), noticed
        if tripped == [False]:
            return None
        wait_until(lambda: "Tripped" in self._log.read(), visits.WAIT_S, "it is logged", 0.001)
        return noticed[0] if noticed else "unnoticed"


@contextmanager
def trials(folder, setup, names=VISITS):
    flags = ["--unsafe-no-fsync"] if setup == "plain" else []
    options = {"program": PROGRAM, "flags": flags, "links": False, **SETUPS[setup]}
    with Cluster(directory=folder, **options) as cluster, ExitStack() as stack:
        cluster.start()
        yield Trials(cluster, stack, names)


def points_of(trials):
    points = [point for point in trials.ways if point[0].startswith(CLIENT_SIDE)]
    return sorted(point for point in points if point[2] not in WITHOUT_OWNER)


def main(setup, seed, count=sys.maxsize):
    """Try the points in a drawn order. After a failure, go on with a new member."""
    random, outcomes, left = Random(seed), Counter(), None
    while left != []:
        with tempfile.TemporaryDirectory() as folder, trials(Path(folder), setup) as running:
            if left is None:
                points = points_of(running)
                left = random.sample(points, min(int(count), len(points)))
            try:
                while left:
                    if (point := left.pop()) in running.ways:
                        outcomes[running.attempt(point, random)] += 1
            except Exception as error:
                outcomes["failed"] += 1
                log = running.member.log_path.read_text().splitlines()[-1]
                calls = re.findall(r", in ([\w<>]+)", log)
                print(
                    *running.last_visit,
                    *point,
                    f"{error!r:.200}",
                    running.member.process.poll(),
                    *calls,
                    flush=True,
                )
    print(dict(outcomes))
    return bool(outcomes["failed"])


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
