"""The socket of ``kvstore fault`` works on any file system, and only for its user."""

import errno
import os
import socket
from pathlib import Path

import pytest

from kvstore.cli.local import fault_socket
from kvstore.cli.local.fault_socket import SOCKET_FILE, FaultServer, Request, Response


@pytest.fixture(params=["no sockets", "no modes"])
def data_dir(request, tmp_path, monkeypatch):
    """A directory with a long path, on a file system such as WSL's /mnt/c."""
    bind, chmod = socket.socket.bind, Path.chmod

    def refuse(sock, address):
        if address.endswith(SOCKET_FILE):
            raise OSError(errno.EOPNOTSUPP, os.strerror(errno.EOPNOTSUPP))
        bind(sock, address)

    def ignore(path, mode):
        chmod(path, 0o777 if path.name == SOCKET_FILE else mode)

    if request.param == "no sockets":
        monkeypatch.setattr(socket.socket, "bind", refuse)
    else:
        monkeypatch.setattr(Path, "chmod", ignore)
    monkeypatch.setattr(fault_socket, "FALLBACK_ROOT", tmp_path, raising=False)
    (path := tmp_path / ("long" * 30)).mkdir()
    return path


def test_a_cluster_is_reached_by_any_path_although_a_killed_one_left_its_socket(data_dir, tmp_path):
    (link := tmp_path / "link").symlink_to(data_dir)
    FaultServer(data_dir).server_close()
    with FaultServer(data_dir) as server:
        server.serve(lambda request, _: Response(request.name))
        with fault_socket.connect(link) as connection:
            assert fault_socket.send_request(connection, Request("list")) == Response("list")
        assert not os.listdir(data_dir)
    assert not any(path.is_socket() for path in tmp_path.rglob("*"))


@pytest.mark.parametrize("flaw", ["mode", "link", "owner"])
def test_neither_end_uses_a_directory_that_others_control(data_dir, tmp_path, monkeypatch, flaw):
    with FaultServer(data_dir):
        spare = fault_socket.socket_path(data_dir).parent
        if flaw == "mode":
            spare.chmod(0o777)
        elif flaw == "link":
            spare.symlink_to(spare.rename(tmp_path / "elsewhere"))
        else:
            monkeypatch.setattr(os, "geteuid", lambda: 54321)
            spare.rename(tmp_path / "kvstore-sockets-54321")
        with pytest.raises(FileNotFoundError):
            fault_socket.connect(data_dir)
        with pytest.raises(PermissionError, match="other users could use"):
            FaultServer(data_dir)
