"""The members that drawn settings are tried on. They read their certificate at each handshake."""

import contextlib
import tempfile
from pathlib import Path

from kvstore.cluster.processes.launch import free_ports
from kvstore.testing import Cluster, User
from tests.client.drawn import files
from tests.client.drawn.choices import CHOICES, USUAL

PASSWORDS = {"app": "a:b", "zoë m": " p,ä=$ ", "system:app": "pw", "client": "unused"}
"""Each user may read only the key of its own name, which shows who has logged in."""


class Members(contextlib.ExitStack):
    """Two single members, of which one demands client certificates.

    Attributes:
        ports: the port for each choice of "port", and one that is "dead".
    """

    def __init__(self):
        super().__init__()
        # The path of a socket must be short.
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(dir="/tmp")))
        self.ports = dict(zip(("mutual TLS", "TLS", "dead"), free_ports(3), strict=True))

    def start(self, program):
        for port in CHOICES["port"]:
            self.socket(port).parent.mkdir()
        self.present(USUAL)
        authorities = self.directory / "authorities"
        authorities.write_bytes(files.pem(*map(files.root, CHOICES["authority's key"])))
        self._start(program, "mutual TLS", "--client-cert-auth", f"--trusted-ca-file={authorities}")
        self._start(program, "TLS")

    def _start(self, program, port, *flags):
        users = {name: User(password, read=name) for name, password in PASSWORDS.items()}
        cluster = Cluster(1, self.directory / port, program=program, links=False, users=users)
        self.enter_context(cluster)
        urls = [f"http://{cluster.endpoints[0]}", f"https://127.0.0.1:{self.ports[port]}"]
        urls.append(f"unixs://{self.socket(port)}")
        if port == "TLS":
            self.ports["plain"] = cluster.members[0].place.client_port
            urls.append(f"unix://{self.socket('plain')}")
        pair = (f"--{name}-file={self.directory / name}" for name in ("cert", "key"))
        cluster.flags += (f"--listen-client-urls={','.join(urls)}", "--bcrypt-cost=4")
        cluster.flags += (*pair, *flags)
        cluster.start()

    def socket(self, port):
        return self.directory / f"{port.split()[0]}-socket" / files.SOCKET

    def present(self, case):
        """Give both members the certificate of a case."""
        leaf, sent = files.server_certificate(case)
        for name, text in (("cert", files.pem(*sent)), ("key", files.key_pem(leaf))):
            (self.directory / "new").write_bytes(text)
            (self.directory / "new").replace(self.directory / name)
