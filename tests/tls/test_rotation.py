"""``kvstore certs --rotate-ca``: no step loses a key or locks anybody out, however it is run."""

import itertools
import os
import shutil
import subprocess
from datetime import UTC, datetime

import pytest

from kvstore.cli.certs import main
from kvstore.cluster.credentials.certs import Folder, make_certificates
from kvstore.cluster.credentials.rotation import STEPS
from kvstore.tls import der
from kvstore.tls.certificates import YEAR, Authority, hosts_of
from kvstore.tls.contexts import ClientTls, ServerTls
from kvstore.tls.settings import TlsSettings
from tests.tls.handshakes import verdict

HOSTS = ("127.0.0.1", "db1.example")
CALLERS = ("peer", "client-root", "client-app")


@pytest.fixture
def certs(tmp_path):
    make_certificates(Folder(tmp_path / "certs"), HOSTS, ["root", "app"], datetime.now(UTC))
    return tmp_path / "certs"


def rotate(certs, *steps, clients="root,app"):
    """Run the steps, and return the highest exit code."""
    flags = [f"--dir={certs}", f"--clients={clients}"]
    return max((main([*flags, f"--rotate-ca={step}"]) for step in steps), default=0)


def contents(certs, pattern="*"):
    return {path: path.read_bytes() for path in certs.rglob(pattern) if path.is_file()}


def copy(certs):
    """Return the files as they go to a host now."""
    return shutil.copytree(certs, certs.with_name(f"copy-{len(os.listdir(certs.parent))}"))


def connects(caller, name, member):
    def settings(folder, name):
        cert, key = map(str, Folder(folder).files(name))
        return TlsSettings(cert_file=cert, key_file=key, trusted_ca_file=str(folder / "ca.crt"))

    accepting = ServerTls(settings(member, "server")).context()
    return not verdict(accepting, ClientTls(settings(caller, name)).context())


def work_together(*folders):
    return all(itertools.starmap(connects, itertools.product(folders, CALLERS, folders)))


def test_the_files_of_each_step_work_with_those_before_and_the_old_ca_ends_up_untrusted(certs):
    first = before = copy(certs)
    for step in STEPS:
        assert rotate(certs, step) == 0
        assert work_together(before, certs)
        before = copy(certs)
    shutil.copy(certs / "ca.crt", first)
    assert not connects(first, "client-root", certs)
    assert hosts_of((certs / "peer.crt").read_bytes()) == HOSTS
    names = [der.read_pem((certs / f"{n}.crt").read_bytes())[0].common_name for n in CALLERS]
    assert names == ["peer", "root", "app"]
    assert rotate(certs, *STEPS) == 0, "the next rotation"


@pytest.mark.parametrize("done", range(4))
@pytest.mark.parametrize("step", STEPS)
def test_a_step_that_is_not_due_changes_nothing_and_names_the_one_that_is(
    certs, capsys, done, step
):
    rotate(certs, *STEPS[:done])
    before, due = contents(certs), STEPS[done % 3]
    code = rotate(certs, step)
    assert (contents(certs) == before) == (step != due)
    if step == due or (done, step) in [(1, "add"), (2, "switch")]:
        assert code == 0
    else:
        assert code == 1
        assert capsys.readouterr().err.endswith(f"--rotate-ca={due}\n")


@pytest.mark.medium
@pytest.mark.parametrize("done", range(3))
def test_a_step_that_is_killed_before_any_write_loses_no_key_and_runs_again(
    certs, monkeypatch, done
):
    rotate(certs, *STEPS[:done])

    def killed_at(writes, folder):
        calls = itertools.count()

        def dying(function):
            def call(*args):
                if not str(args[-1]).endswith(".part") and next(calls) == writes:
                    raise KeyboardInterrupt
                function(*args)

            return call

        with monkeypatch.context() as patch:
            patch.setattr(os, "replace", dying(os.replace))
            patch.setattr(os, "unlink", dying(os.unlink))
            try:
                rotate(folder, STEPS[done])
            except KeyboardInterrupt:
                return True
        return False

    for writes in range(30):
        if not killed_at(writes, folder := copy(certs)):
            break
        keys = {*contents(certs, "*.key").values(), *contents(folder, "ca*.key").values()}
        if STEPS[done] != "drop":
            assert rotate(folder, "drop") == 1
        assert rotate(folder, STEPS[done]) == 0
        assert keys <= set(contents(folder, "*.key").values())
        assert connects(folder, "client-app", certs) and connects(certs, "peer", folder)
        assert rotate(folder, *STEPS[done + 1 :]) == 0
        assert len(der.read_pem((folder / "ca.crt").read_bytes())) == 1
        assert work_together(folder)
    assert 2 <= writes < 29


@pytest.mark.parametrize("needs_access", [True, False])
def test_an_unlisted_user_is_neither_reissued_nor_locked_out(certs, capsys, needs_access):
    before = contents(certs, "client-app.*")
    assert rotate(certs, "add", "switch", clients="root") == 0
    assert "that are left: client-app.crt." in capsys.readouterr().out
    assert rotate(certs, "drop") == 1
    assert before.items() <= contents(certs).items() and work_together(certs)
    advice = capsys.readouterr().err.partition("reissue with ")[2].partition(", or")[0]
    if needs_access:
        assert main([f"--dir={certs}", *advice.split()]) == 0
    else:
        for path in before:
            path.unlink()
    assert rotate(certs, "drop") == 0


def test_another_ca_in_the_file_is_accepted_and_survives_a_rotation(certs):
    other = b"# ours\n" + Authority.create("kvstore CA", datetime.now(UTC)).pair.certificate
    (certs / "ca.crt").write_bytes(other + (certs / "ca.crt").read_bytes())
    assert main([f"--dir={certs}", "--force"]) == 0
    assert rotate(certs, *STEPS) == 0
    assert (certs / "ca.crt").read_bytes().startswith(other)
    assert work_together(certs)


@pytest.mark.parametrize("done", [1, 2])
def test_a_user_who_is_added_during_a_rotation_connects_everywhere(certs, done):
    rotate(certs, *STEPS[: done - 1])
    before = copy(certs)
    rotate(certs, STEPS[done - 1], clients="root")
    assert main([f"--dir={certs}", "--clients=app,new"]) == 0
    assert connects(certs, "client-new", before) and connects(certs, "client-new", certs)


def test_an_expired_ca_is_replaced_as_the_error_advises(tmp_path, capsys):
    make_certificates(Folder(tmp_path), HOSTS, ["root", "app"], datetime.now(UTC) - 11 * YEAR)
    assert main([f"--dir={tmp_path}", "--force"]) == 1
    assert "--rotate-ca=add" in capsys.readouterr().err
    assert rotate(tmp_path, *STEPS) == 0
    assert work_together(tmp_path)


def test_without_a_ca_nothing_is_made(tmp_path, capsys):
    assert rotate(tmp_path, "add") == 1
    assert f"{tmp_path}/ca.crt" in capsys.readouterr().err
    assert not contents(tmp_path)


@pytest.mark.parametrize("flag", ["--force", "--hosts=a", "--aliases=a"])
def test_a_flag_that_a_step_would_ignore_is_refused(certs, capsys, flag):
    with pytest.raises(SystemExit):
        main([f"--dir={certs}", "--rotate-ca=add", flag])
    assert "takes no --hosts, --aliases or --force" in capsys.readouterr().err


@pytest.mark.medium
def test_no_key_of_a_rotation_is_open_to_git_or_to_other_users(certs):
    (certs / ".gitignore").unlink()
    subprocess.run(["git", "init", "-q"], cwd=certs, check=True)
    for step in STEPS:
        rotate(certs, step)
        listing = ["git", "ls-files", "--others", "--exclude-standard"]
        assert ".key" not in subprocess.check_output(listing, cwd=certs, text=True)
        assert {path.stat().st_mode & 0o777 for path in certs.rglob("*.key")} == {0o600}


def test_the_last_step_names_a_ca_whose_key_was_lost_halfway(certs, capsys):
    rotate(certs, "add")
    abandoned = der.read_pem((certs / "ca.crt").read_bytes())[-1].common_name
    (certs / "ca-next.key").unlink()
    assert rotate(certs, *STEPS) == 0
    assert f"It still trusts '{abandoned}'." in capsys.readouterr().out
