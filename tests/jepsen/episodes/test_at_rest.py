"""A survey finds the damage of a fault before a write mends it, and passes a correct server."""

import contextlib
from random import Random

import pytest

from jepsen.episodes import faults
from jepsen.episodes.outcomes import Violation
from jepsen.episodes.survey import survey
from jepsen.episodes.watches import Watches
from kvstore.cluster.processes.launch import PROGRAM, NotInTime
from kvstore.nemesis.faults import lagging, links
from tests.jepsen.episodes import planted
from tests.jepsen.episodes.sessions import new_session

pytestmark = pytest.mark.medium


class Patient(Random):
    """Draws the longest wait before a member ends."""

    def choice(self, choices):
        return max(choices)


def fault(name, session, victim):
    [chosen] = (each for each in faults.FAULTS if each.name == name)
    return faults.around_requests(chosen, session, victim, Patient())


def delete_compact_and_restart(directory, program):
    with new_session(directory, program=program) as session:
        with fault("terminate", session, 0):
            session.call(0, "KV/Put", {"key": b"a"})
            session.call(0, "KV/DeleteRange", {"key": b"a"})
            session.call(0, "KV/Compact", {"revision": 3, "physical": True})
            survey(session, [0], [b"a"])
        survey(session, [0], [b"a"])
        return session


def revoke_a_permission_during_a_lag(directory, program):
    with new_session(directory, 3, program) as session:
        leader = session.cluster.leader()
        victim = (leader + 1) % 3
        for user, role in (("root", "root"), ("ann", "red")):
            session.call(leader, "Auth/UserAdd", {"name": user, "password": user})
            session.call(leader, "Auth/RoleAdd", {"name": role})
            session.call(leader, "Auth/UserGrantRole", {"user": user, "role": role})
        session.call(leader, "Auth/RoleGrantPermission", {"name": "red", "perm": {"key": b"a"}})
        session.call(leader, "Auth/AuthEnable")
        survey(session, [victim], [b"a"])
        with fault("lag-follower", session, victim):
            session.call(leader, "Auth/RoleRevokePermission", {"role": "red", "key": b"a"})
        assert lagging.snapshots_received(session.cluster, victim)
        survey(session, [victim], [b"a"])
        return session


def write_while_the_former_leader_lags(directory, program):
    with new_session(directory, 3, program) as session:
        victim = session.cluster.leader()
        with fault("lag-follower", session, victim):
            session.call(session.present[0], "KV/Put", {"key": b"a"})
        survey(session, [victim], [b"a"])
        return session


@pytest.mark.parametrize(
    ("bug", "story", "symptom"),
    [
        (planted.revision_goes_back, delete_compact_and_restart, "got 2 as header.revision"),
        (planted.deletion_is_lost, delete_compact_and_restart, "without the deletion of 'a'"),
        (planted.permissions_stay_cached, revoke_a_permission_during_a_lag, "lacks permission"),
    ],
)
def test_a_survey_finds_a_bug_that_the_next_write_would_mend(bug, story, symptom, tmp_path):
    with pytest.raises(Violation, match=symptom):
        story(tmp_path, planted.program(bug))


def test_a_lag_of_the_leader_finds_a_snapshot_that_does_not_replace_its_log(tmp_path, monkeypatch):
    """The planted member commits entries that the others lack, and never serves again."""
    monkeypatch.setattr("jepsen.episodes.session.RECOVERY_S", 10.0)
    program = planted.program(planted.snapshot_matches_any_term)
    with pytest.raises(NotInTime, match="did not serve"):
        write_while_the_former_leader_lags(tmp_path, program)


def test_the_snapshot_of_a_lag_lies_early_among_a_former_leaders_uncommitted_entries(tmp_path):
    """On a busy machine, the leader takes only some of those entries before it steps down."""
    with new_session(tmp_path, 3) as session:
        victim = session.cluster.leader()
        before = session.cluster.status(victim).raftIndex
        with fault("lag-follower", session, victim):
            pass
        assert lagging.snapshots_received(session.cluster, victim)
        assert session.cluster.status(victim).raftIndex - before < links.UNCOMMITTED / 3


@pytest.mark.parametrize(
    "story",
    [
        delete_compact_and_restart,
        revoke_a_permission_during_a_lag,
        write_while_the_former_leader_lags,
    ],
)
def test_a_survey_passes_the_same_server_without_the_bug(story, tmp_path):
    tally = story(tmp_path, PROGRAM).tally
    assert tally.served["KV/Range"] and not tally.unanswered


def revoke_under_a_watch(directory, program, revocation):
    with new_session(directory, program=program) as session:
        for user, role in (("root", "root"), ("ann", "red")):
            session.call(0, "Auth/UserAdd", {"name": user, "password": user})
            session.call(0, "Auth/RoleAdd", {"name": role})
            session.call(0, "Auth/UserGrantRole", {"user": user, "role": role})
        session.call(0, "Auth/RoleGrantPermission", {"name": "red", "perm": {"key": b"a"}})
        with contextlib.ExitStack() as stack:

            def watch(caller):
                forms = [Watches(session, 0, caller, as_json=each) for each in (False, True)]
                for stream in forms:
                    stack.callback(stream.close)
                    stream.create(key=b"a")
                return forms

            streams = watch("")
            session.call(0, "Auth/AuthEnable")
            streams += [*watch("ann"), *watch("root")]
            streams[2].create(key=b"a")  # the server treats several watches differently
            session.call(0, *revocation)
            session.call(0, "KV/Put", {"key": b"a"})
            for stream in streams:
                stream.await_events()


@pytest.mark.parametrize(
    "revocation",
    [
        ("Auth/RoleRevokePermission", {"role": "red", "key": b"a"}),
        ("Auth/UserChangePassword", {"name": "ann", "password": "new"}),
    ],
    ids=["permission", "password"],
)
def test_an_episode_demands_that_a_watch_ends_with_its_rights(tmp_path, revocation):
    """WCH-52."""
    revoke_under_a_watch(tmp_path / "correct", PROGRAM, revocation)
    program = planted.program(planted.watches_are_checked_once)
    with pytest.raises(Violation, match="which it must not get"):
        revoke_under_a_watch(tmp_path / "planted", program, revocation)
