"""The pytest plugin, as an application's test suite uses it.

A suite that runs in this process gets forked members. `test_cleanup` and the README's example run
the fixtures in a pytest process of their own.
"""

import pytest


@pytest.mark.medium
def test_the_fixtures_serve_and_can_be_broken(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        """
        import pytest

        def test_one_node(etcd):
            assert len(etcd.endpoints) == 1
            assert etcd.leader() == 0

        def test_three_nodes(etcd_cluster):
            leader = etcd_cluster.leader()
            with etcd_cluster.partitioned([leader]):
                assert etcd_cluster.leader(timeout_s=60) != leader
            etcd_cluster.kill(leader)
            assert etcd_cluster.leader(timeout_s=60) != leader

        @pytest.mark.etcd(flags=["--max-txn-ops=7"], links=False)
        def test_with_a_marker(etcd):
            assert etcd.command(0)[-1] == "--max-txn-ops=7"
        """
    )
    done = pytester.runpytest_inprocess("-p", "no:cacheprovider", "--strict-markers")
    done.assert_outcomes(passed=3)


def test_a_wrong_option_of_the_marker_is_named(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        """
        import pytest

        @pytest.mark.etcd(flag=["--max-txn-ops=7"])
        def test_mistyped(etcd):
            pass

        @pytest.mark.etcd(3)
        def test_without_a_name(etcd):
            pass
        """
    )
    done = pytester.runpytest_inprocess("-p", "no:cacheprovider")
    done.assert_outcomes(errors=2)
    known = "size, flags, program, links, client_links, call_faults, tls, users"
    known += ", import_file, environment"
    done.stdout.fnmatch_lines(
        [
            f"*@pytest.mark.etcd: there is no option 'flag'; it takes {known}",
            f"*@pytest.mark.etcd: 3 has no name; it takes {known}",
        ]
    )


@pytest.mark.medium
def test_the_plugin_imports_nothing_else_until_a_fixture_is_used(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        """
        import sys

        def test_unrelated():
            heavy = ("kvstore", "raft", "grpc", "google.protobuf", "cryptography")
            loaded = sorted(name for name in sys.modules if name.startswith(heavy))
            assert loaded == [
                "kvstore", "kvstore.system",
                "kvstore.testing", "kvstore.testing.plugin",
                "kvstore.testing.simulation", "kvstore.testing.simulation.plugin",
                "kvstore.testing.simulation.settings",
            ]
        """
    )
    pytester.runpytest_subprocess().assert_outcomes(passed=1)


@pytest.mark.long
def test_all_fixtures_work_together_under_xdist_and_leave_no_data(
    pytester: pytest.Pytester,
) -> None:
    pytester.makepyfile(
        """
        import pytest

        @pytest.mark.etcd(size=1)
        @pytest.mark.parametrize("repeat", range(3))
        def test_all(etcd, etcd_cluster, shared_etcd, shared_etcd_cluster, repeat):
            for cluster in (etcd, etcd_cluster, shared_etcd, shared_etcd_cluster):
                client = cluster.client(timeout_s=60)
                assert client.get(b"k").count == 0
                client.put(b"k")
        """
    )
    done = pytester.runpytest_subprocess("-n2")
    done.assert_outcomes(passed=3)
    [data] = pytester.path.glob("runpytest-[0-9]")
    assert [path for path in data.rglob("*") if path.is_file()] == []


@pytest.mark.medium
def test_a_failure_in_any_phase_shows_the_faults_and_the_logs(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        """
        import pytest

        @pytest.fixture
        def application(shared_etcd):
            yield
            raise RuntimeError

        @pytest.mark.etcd(flags=["--heartbeat-interval=0"])
        def test_start(etcd):
            pass

        def test_passes(shared_etcd):
            shared_etcd.slow(0, 0.125)
            shared_etcd.pause(0)

        def test_teardown(application):
            pass

        def test_call(etcd):
            with etcd.paused(0):
                pass
            etcd.stop(0)
            raise RuntimeError
        """
    )
    done = pytester.runpytest_inprocess("--tb=short", "--basetemp=data", "-Wignore::RuntimeWarning")
    done.assert_outcomes(passed=2, failed=1, errors=2)
    done.stdout.fnmatch_lines(
        [
            "*ERROR at setup of test_start*",
            "--- m0 (*m0.log): ended with *",
            "*heartbeat-interval must be >0*",
            "*ERROR at teardown of test_teardown*",
            "*- shared_etcd: faults and logs -*",
            "* s  healed and emptied after an earlier test",
            "*_ test_call _*",
            "*- etcd: faults and logs -*",
            *(f" * s  {operation} m0" for operation in ("start", "pause", "resume", "stop")),
            "--- m0 (*m0.log): ended with 0",
            "*ready to serve*",
            ">>> * stop m0",
            '{"level"*',
        ]
    )
    done.stdout.no_fnmatch_line("*slow m0*")
    kept = {path.resolve().parts[-3] for path in pytester.path.rglob("m0.etcd")}
    assert kept == {"test_call0"}, "only the failed test keeps its data"
