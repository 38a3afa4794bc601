"""Lets a moved module be imported under the path that it had in an earlier release.

Released entries stay. Only a module that `tests/upgrade/surface.txt` offers gets a new one.

An old path gives the very module of the new one, so classes, constants and patches are shared. The
trade-off: type checkers do not run this, and know only the new paths.
"""

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType


def _into(old: str, new: str, names: str) -> dict[str, str]:
    return {f"{old}.{name}": f"{new}.{name}" for name in names.split()}


_TESTING = "kvstore.testing"
_RECORDING = "causes key_history records"
_MAIN = "kvstore.server.main"
_OBSERVABILITY = """command_line debug_vars expiry exposure health journal log measurements
metric_table metrics process_stats quota_warning slow welcome"""
_MAINTENANCE = "auto_compaction auto_defrag backend_thread backups conversion corruption defrag"

MOVED = {
    **_into("jepsen.chaos", "jepsen.programs", "compare sweep"),
    "jepsen.chaos.arguments": "jepsen.cli.arguments",
    "jepsen.chaos.cli": "jepsen.cli.chaos",
    "jepsen.chaos.faults.copies": "jepsen.programs.target",
    "jepsen.chaos.last_look": "jepsen.chaos.final_checks",
    "jepsen.chaos.program": "jepsen.programs",
    "jepsen.programs.sweep.copies": "jepsen.programs.sweep.instances",
    "jepsen.hunts.book": "jepsen.hunts.watch_log",
    "jepsen.mutants.guard": "jepsen.mutants.checkout",
    "jepsen.mutants.second_guards": "jepsen.mutants.redundant_checks",
    "jepsen.sim.calm": "jepsen.sim.fault_free",
    "jepsen.sim.judge": "jepsen.sim.oracle",
    "jepsen.sim.rights": "jepsen.sim.auth_oracle",
    "jepsen.soak.turns": "jepsen.soak.rounds",
    **_into("kvstore", "kvstore.api", "errors rpcs version"),
    **_into("kvstore", "kvstore.testing", "certs report"),
    **_into("kvstore", "kvstore.text", "field_diff go_syntax kube line_diff"),
    **_into(
        "kvstore",
        "kvstore.server",
        """apply auth bbolt bootstrap config descriptors flags formats front gateway histogram http2
        lease mvcc node peer problems rpc scheduling snapshot sockets storage watch""",
    ),
    **_into(
        "kvstore.server",
        _MAIN,
        f"""allocator assembly background listeners loans membership outside process promotion
        readiness services snapshots {_OBSERVABILITY} {_MAINTENANCE}""",
    ),
    **_into(_MAIN, "kvstore.server.identity", "branches claims moves waiting"),
    **_into(_MAIN, "kvstore.server.observability", _OBSERVABILITY),
    **_into(_MAIN, "kvstore.server.maintenance", f"{_MAINTENANCE} freeing reclaimable_space"),
    "kvstore.server.main.services": "kvstore.server.rpc.services",
    "kvstore.server.apply.lives": "kvstore.server.apply.sessions",
    "kvstore.server.apply.quick": "kvstore.server.apply.fast_path",
    "kvstore.server.identity.branches": "kvstore.server.identity.forks",
    "kvstore.server.identity.claims": "kvstore.server.identity.admissions",
    "kvstore.server.main.loans": "kvstore.server.main.reclaimable_space",
    "kvstore.server.members.claim": "kvstore.server.members.incarnation",
    "kvstore.server.node.claim_entries": "kvstore.server.node.incarnation_entries",
    "kvstore.server.node.gathering": "kvstore.server.node.batching",
    "kvstore.server.peer.guard": "kvstore.server.peer.limits",
    "kvstore.server.storage.room": "kvstore.server.storage.free_space",
    "kvstore.server.members.founding": "kvstore.server.identity.founding",
    "kvstore.server.members.identity": "kvstore.server.identity.values",
    "kvstore.server.members.refusals": "kvstore.server.identity.advice",
    "kvstore.server.peer.processes": "kvstore.server.identity.processes",
    **_into("kvstore.report", "kvstore.testing.recording", _RECORDING),
    **_into("kvstore.testing.report", "kvstore.testing.recording", _RECORDING),
    **_into(_TESTING, f"{_TESTING}.access", "admin certs rpc_errors security"),
    **_into(_TESTING, f"{_TESTING}.fixtures", "baseline lifetimes variables"),
    **_into(
        _TESTING, f"{_TESTING}.launch", "environment no_proxy process_group processes watchdog"
    ),
    **_into(_TESTING, f"{_TESTING}.members", "clients journal layout membership probes"),
    **_into(
        _TESTING,
        f"{_TESTING}.net",
        "dialers greeting links listener loop_thread namespaces network owners peer_flags unshare",
    ),
    **_into(
        f"{_TESTING}.faults",
        f"{_TESTING}.kinds",
        """catalogue cluster_kinds failing_writes kind kubernetes_kinds lagging program_kinds
        recovery_kinds settling steps""",
    ),
    "kvstore.testing.simulation.life": "kvstore.testing.simulation.incarnation",
    "kvstore.testing.simulation.unheard": "kvstore.testing.simulation.unretrieved",
    "kvstore.testing.world.surroundings": "kvstore.testing.world.random_config",
    "kvstore.testing.cluster": "kvstore.testing.clusters.cluster",
    "kvstore.testing.faults.healing": "kvstore.testing.clusters.member_faults",
    "kvstore.testing.faults.members": "kvstore.testing.clusters.member_faults",
    "kvstore.testing.faults.rollback": "kvstore.testing.clusters.rollback",
    "kvstore.report.words": "kvstore.text.words",
    "kvstore.testing.report.words": "kvstore.text.words",
    "kvstore.testing.checks.calm": "kvstore.testing.checks.after_healing",
    "kvstore.apply.guarded": "kvstore.server.apply.simple",
    "kvstore.local": "kvstore.cli.local_cluster",
    "kvstore.membership": "kvstore.server.members",
    "kvstore.monitor": "kvstore.dashboard.monitor",
    "kvstore.server.apply.guarded": "kvstore.server.apply.simple",  # as `from … import` asks
    "kvstore.sim": "kvstore.testing.world",
    "kvstore.dashboard.guard": "kvstore.dashboard.authorization",
    "kvstore.server.auth.guard": "kvstore.server.auth.authorization",
    "kvstore.server.front.turn": "kvstore.server.front.coalescing",
    "kvstore.server.front.wire": "kvstore.server.front.protocols",
    "kvstore.server.http2.calm": "kvstore.server.http2.rate_limit",
    "kvstore.server.http2.unfinished": "kvstore.server.http2.upload_memory",
    "kvstore.server.lease.wire": "kvstore.server.lease.encoding",
    "kvstore.server.rpc.places": "kvstore.server.rpc.waiters",
    "kvstore.server.watch.behind": "kvstore.server.watch.unsynced",
    "kvstore.server.watch.wire": "kvstore.server.watch.encoding",
    "kvstore.transfer": "kvstore.cli.export",
    "kvstore.ui": "kvstore.dashboard",
}
"""Old prefix -> next prefix, which may have moved again. No new module may take an old path."""


def new_path(path: str) -> str | None:
    """Return the present path of a module, or None if it has not moved."""
    prefix = path
    while prefix and prefix not in MOVED:
        prefix = prefix.rpartition(".")[0]
    if not prefix:
        return None
    moved = MOVED[prefix] + path.removeprefix(prefix)
    return new_path(moved) or moved


def old_attribute(name: str) -> ModuleType:
    """Return a module that was an attribute of `kvstore` once another module had imported it."""
    if f"kvstore.{name}" not in MOVED:
        raise AttributeError(f"module 'kvstore' has no attribute {name!r}")
    return import_module(f"kvstore.{name}")


def install() -> None:
    """Come first in `sys.meta_path`. Another finder would run a moved package's files twice."""
    if not isinstance(sys.meta_path[0], _Finder):
        sys.meta_path.insert(0, _Finder())


class _Finder:
    """Finds the modules that have moved, and no others."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if (new := new_path(name)) is None:
            return None
        from importlib.util import find_spec

        if (real := find_spec(new)) is None:
            return None
        spec = ModuleSpec(name, _Alias(real), origin=real.origin)  # type: ignore[arg-type]
        spec.submodule_search_locations = real.submodule_search_locations
        return spec


class _Alias:
    """The loader of an old path."""

    def __init__(self, real: ModuleSpec) -> None:
        self._real = real

    def create_module(self, spec: ModuleSpec) -> None:
        """Import now, before other threads can see the empty module that Python makes next."""
        import_module(self._real.name)

    def exec_module(self, empty: ModuleType) -> None:
        sys.modules[empty.__name__] = sys.modules[self._real.name]
        install()  # Tools such as pytest put their own finders first.

    def get_code(self, name: str) -> CodeType | None:
        """Return what ``python -m`` runs."""
        code: CodeType | None = self._real.loader.get_code(self._real.name)  # type: ignore[union-attr]
        return code

    def get_data(self, path: str) -> bytes:
        """Return a file of the package, for `pkgutil.get_data`."""
        data: bytes = self._real.loader.get_data(path)  # type: ignore[union-attr]
        return data
