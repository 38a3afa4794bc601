"""Members with a bug that only one part of chaos can find: ``planted.py NAME <flags>``."""

import sys

from kvstore.cli.main import main
from kvstore.server.auth.store import AuthStore
from kvstore.server.mvcc import range as reads
from kvstore.server.mvcc.store import Store
from kvstore.server.services.callers import Callers
from raft import MessageKind, raft
from tests.mutants.patches import Patches
from tests.mutants.programs import module_program


def program(bug):
    """Return the command of a member with one of the bugs below."""
    return module_program(__name__, bug.__name__, "server")


def revision_goes_back(patches):
    """17780: a start forgets the newest revision, if that is a compacted deletion."""

    @patches.around(Store, "restore")
    def restore(original, store, *arguments):
        original(store, *arguments)
        tombstone = store.revision << 1 | 1
        ends_deleted = any(each.revisions[-1] == tombstone for each in store.index.records.values())
        if ends_deleted and store.compact_revision == store.revision:
            store.revision = store.newest = store.revision - 1


def deletion_is_lost(patches):
    """19179: after a start, the history lacks a deletion at the compact revision."""

    @patches.around(Store, "restore")
    def restore(original, store, *arguments):
        original(store, *arguments)
        for key, record in list(store.index.records.items()):
            if record.revisions[-1] == store.compact_revision << 1 | 1:
                store.index.drop_oldest(key, record, len(record.revisions))


def permissions_stay_cached(patches):
    """13883: a snapshot leaves the cache of permissions as it was."""

    @patches.around(AuthStore, "restore")
    def restore(original, store, backend):
        cached = dict(store.permissions._known)
        original(store, backend)
        store.permissions._known.update(cached)


def watches_are_checked_once(patches):
    """As in etcd, a watch outlives its permission."""
    patches.set(Callers, "users_changed", lambda callers: None)


def snapshot_matches_any_term(patches):
    """A member whose log reaches a snapshot's index commits that log, whatever its terms are."""

    @patches.around_item(raft._TERMED, MessageKind.SNAPSHOT)
    def handle_snapshot(original, member, message):
        if own_term := member.log.term_at(message.snapshot.index):
            message.snapshot = message.snapshot._replace(term=own_term)
        original(member, message)


def later_slices_see_writes(patches):
    """A read of the newest revision moves on with the store between two slices."""

    class Newest(int):
        pass

    @patches.around(reads, "_in_order")
    def in_order(original, store, request, start, end, at, budget):
        at = Newest(at) if at == store.newest else at
        return original(store, request, start, end, at, budget)

    @patches.around(reads, "keys_at")
    def keys_at(original, store, start, end, at, limit):
        return original(store, start, end, store.newest if type(at) is Newest else at, limit)


if __name__ == "__main__":
    globals()[sys.argv[1]](Patches())
    sys.exit(main(sys.argv[2:]))
