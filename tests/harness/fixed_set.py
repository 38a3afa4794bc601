"""The tests that every run of CI has, besides the short ones.

They are all medium tests, `LONG_TESTS`, the brief cases of the hunts, and the tests of upgrades. An
upgrade test that has a case for each release runs only those of the first and the last. Together
they may take about 15 minutes on two cores. ``--cpu-times`` shows what each costs.
"""

import pytest

from tests.upgrade.versions import RELEASES

LONG_TESTS = (
    # The simulator's checks can fail, and every mutant still applies.
    "mutants/written/test_mutants.py",
    # Running a cluster locally, and repairing it.
    "docs/test_tutorials.py::test_the_readme_starts_a_cluster_that_survives_its_leader",
    "docs/test_tutorials.py::test_the_commands_for_a_local_cluster_work",
    "docs/test_tutorials.py::test_the_commands_for_scripts_work",
    "docs/test_tutorials.py::test_raft_behaves_as_its_guide_shows",
    "cli/test_local.py",
    "cli/repair/test_printed_steps.py::test_a_majority_on_copies_from_the_same_run",
    "cli/repair/test_printed_steps.py::test_data_that_is_deleted_whole_while_in_use",
    "package/test_installed.py::test_the_declared_floors_work",
    # Connecting with etcdctl, kube-apiserver and Python.
    "clients/test_etcd_programs.py",
    "e2e/test_etcdctl.py",
    "e2e/test_etcdctl_cluster.py",
    "e2e/test_secure_cluster.py::test_members_restart_one_by_one_while_users_work",
    "differential/test_differential.py",
    "kube/test_apiserver.py",
    "client/test_faults.py",
    "client/hosts/",
    "client/test_library_versions.py::test_an_idle_library_changes_nothing",
    "clients/test_other_python_clients.py",
    # The server under faults.
    "jepsen/rounds/test_chaos.py::test_under_all_faults_and_all_workloads_every_promise_is_kept",
    "jepsen/episodes/test_runs.py::test_kvstore_passes_an_episode_of_each_fault[kill-all-",
    "jepsen/episodes/test_runs.py::test_kvstore_passes_an_episode_of_each_fault[lag-follower-",
    "jepsen/episodes/test_runs.py::test_kvstore_passes_an_episode_of_each_fault[rollback-",
    "jepsen/power/test_power.py",
    "differential/conditions/test_slow_disks.py",
    "e2e/test_faults.py",
    "e2e/test_rolling_restart.py",
    "e2e/test_watch_failover.py::test_etcdctl_sees_every_event_once",
    "regressions/scenarios/",
    "regressions/hunts/test_watches.py::test_15220",
    "regressions/hunts/test_watches.py::test_18089",
    "regressions/hunts/test_watches.py::test_pr_20693",
    "regressions/hunts/test_watches.py::test_the_checks_excuse",
    "server/storage/",
    # Users' programs under faults.
    "docs/test_tutorials.py::test_the_readmes_test_fails_as_shown",
    "testing/chaos/test_examples.py::test_the_bug_is_found",
    "testing/chaos/test_examples.py::test_the_twin_passes[cache]",
    "testing/chaos/test_examples.py::test_the_twin_passes[invoices]",
)
"""Each entry stands for the tests whose id, after ``tests/``, begins with it."""
RELEASES_IN_BETWEEN = list(RELEASES)[1:-1]


def includes(item: pytest.Item) -> bool:
    name = item.nodeid.removeprefix("tests/")
    is_medium = item.get_closest_marker("medium") and not item.get_closest_marker("long")
    is_brief_hunt = name.startswith("regressions/hunts/") and name.endswith("[brief]")
    if is_medium or is_brief_hunt or name.startswith(LONG_TESTS):
        return True
    return name.startswith("upgrade/") and not _is_for_a_release_in_between(item)


def _is_for_a_release_in_between(item: pytest.Item) -> bool:
    parameters = item.callspec.params.values() if hasattr(item, "callspec") else ()
    return any(each in RELEASES_IN_BETWEEN for each in parameters)
