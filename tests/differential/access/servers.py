"""A cluster with a plain and a TLS client port, and calls to it over gRPC and JSON."""

import http.client
import json
import ssl
from collections import defaultdict
from contextlib import ExitStack, closing, contextmanager
from datetime import UTC, datetime
from functools import cache
from pathlib import Path
from queue import SimpleQueue

import grpc
from google.protobuf import json_format

from kvstore.cluster.processes.launch import free_ports
from kvstore.server.gateway.routes import ROUTES
from kvstore.tls.certificates import CLIENT_USAGE, PEER_USAGE, Authority
from tests.differential.access.callers import CERTIFICATES, JWT_SECRET, Tokens
from tests.differential.sides import ANSWER_SECONDS, Failure
from tests.harness.cluster import Cluster

PATHS = {rpc: path for path, rpc in ROUTES.items()}
ENDED = Failure(grpc.StatusCode.OK, "the stream ended without a response")
_CODES = {code.value[0]: code for code in grpc.StatusCode}
_NO_PROXY = [("grpc.enable_http_proxy", 0)]


class Keys:
    """The certificates and the JWT secret, in a folder."""

    def __init__(self, folder):
        self.folder = folder
        now = datetime.now(UTC)
        authority = Authority.create("authority", now)
        authority.pair.write(*self.files("ca"))
        authority.issue("server", ["127.0.0.1"], PEER_USAGE, now, 1).write(*self.files("server"))
        for name in CERTIFICATES:
            authority.issue(name, (), CLIENT_USAGE, now, 1).write(*self.files(name))
        (folder / "jwt").write_bytes(JWT_SECRET)

    def files(self, name):
        stem = f"key-{name.encode().hex()}"  # some file systems ignore case
        return self.folder / f"{stem}.crt", self.folder / f"{stem}.key"

    def flags(self, signed):
        tokens = f"jwt,sign-method=HS256,priv-key={self.folder / 'jwt'},ttl=10h"
        return [
            f"--cert-file={self.files('server')[0]}",
            f"--key-file={self.files('server')[1]}",
            f"--trusted-ca-file={self.files('ca')[0]}",
            "--client-cert-auth",
            f"--auth-token={tokens if signed else 'simple'}",
            "--auth-token-ttl=36000",
        ]


class Server(Cluster):
    """Attributes:
    called: the member that gets the calls.
    symbols: the present value of each `Symbol`.
    """

    def __init__(self, size, directory, program, keys, *, signed):
        # The strict check depends on how long members have been connected.
        flags = ["--bcrypt-cost=4", "--unsafe-no-fsync", "--strict-reconfig-check=false"]
        self._open = ExitStack()
        super().__init__(size, directory, program, [*flags, *keys.flags(signed)])
        self.called, self.symbols, self.tokens = 0, defaultdict(int), Tokens()
        self._keys, self._tls_ports = keys, free_ports(size)
        self._channel, self._context = cache(self._open_channel), cache(self._make_context)

    def command(self, number):
        urls = f"http://{self._address(number, None)},https://{self._address(number, '')}"
        return [*super().command(number), f"--listen-client-urls={urls}"]

    def __exit__(self, kind, error, trace):
        """Print the logs only if a member has ended: they say nothing about other differences."""
        has_ended = not all(member.running for member in self.members)
        super().__exit__(kind, error if has_ended else None, trace)

    def close(self):
        self._open.close()
        super().close()

    def send(self, request, caller):
        """Return the first response, or a `Failure`."""
        if caller.json or request.rpc.server_streaming:
            with self.open(caller, request) as call:
                response = call.read()
        else:
            response = self._call(request, caller)
        if token := getattr(response, "token", ""):
            self.tokens.issued[request.fields["name"]].append(token)
        return response

    def _call(self, request, caller):
        """Make a unary call without the thread that `GrpcCall` costs."""
        call = self._channel(self.called, caller.certificate).unary_unary(request.rpc.path)
        try:
            data = call(request.encoded(self.symbols), ANSWER_SECONDS, self.tokens.metadata(caller))
        except grpc.RpcError as error:
            return Failure(error.code(), error.details())
        return request.rpc.response.FromString(data)

    @contextmanager
    def open(self, caller, request, timeout_s=ANSWER_SECONDS):
        """Begin a call."""
        metadata = self.tokens.metadata(caller)
        if caller.json and request.rpc in PATHS:
            call = JsonCall(self._connection(caller.certificate), metadata, request, self.symbols)
        else:
            channel = self._channel(self.called, caller.certificate)
            call = GrpcCall(channel, metadata, request, self.symbols, timeout_s)
        with closing(call):
            yield call

    def _address(self, number, certificate):
        if certificate is None:
            return self.members[number].endpoint
        return f"127.0.0.1:{self._tls_ports[number]}"

    def _open_channel(self, number, certificate):
        address = self._address(number, certificate)
        if certificate is None:
            return self._open.enter_context(grpc.insecure_channel(address, _NO_PROXY))
        files = self._keys.files("ca")[0], *reversed(self._keys.files(certificate))
        credentials = grpc.ssl_channel_credentials(*map(Path.read_bytes, files))
        return self._open.enter_context(grpc.secure_channel(address, credentials, _NO_PROXY))

    def _make_context(self, certificate):
        context = ssl.create_default_context(cafile=self._keys.files("ca")[0])
        context.load_cert_chain(*self._keys.files(certificate))
        return context

    def _connection(self, certificate):
        address = self._address(self.called, certificate)
        if certificate is None:
            return http.client.HTTPConnection(address, timeout=ANSWER_SECONDS)
        context = self._context(certificate)
        return http.client.HTTPSConnection(address, timeout=ANSWER_SECONDS, context=context)


class GrpcCall:
    def __init__(self, channel, metadata, request, symbols, timeout_s):
        self._rpc, self._symbols, self._requests = request.rpc, symbols, SimpleQueue()
        path, options = self._rpc.path, {"metadata": metadata, "timeout": timeout_s}
        if self._rpc.client_streaming:
            self.write(request)
            self._call = channel.stream_stream(path)(iter(self._requests.get, None), **options)
        elif self._rpc.server_streaming:
            self._call = channel.unary_stream(path)(request.encoded(symbols), **options)
        else:
            self._call = channel.unary_unary(path).future(request.encoded(symbols), **options)

    def write(self, request):
        self._requests.put(request.encoded(self._symbols))

    def is_done(self):
        return self._call.done()

    def read(self):
        try:
            data = next(self._call, None) if self._rpc.server_streaming else self._call.result()
        except grpc.RpcError as error:
            return Failure(error.code(), error.details())
        return ENDED if data is None else self._rpc.response.FromString(data)

    def close(self):
        self._requests.put(None)
        self._call.cancel()


class JsonCall:
    """The request goes out at the first `read`, because etcd's gateway is half duplex."""

    def __init__(self, connection, metadata, request, symbols):
        self._connection, self._rpc, self._symbols = connection, request.rpc, symbols
        # Without Accept, etcd takes the name in its own certificate for the caller's.
        self._headers = dict(metadata, accept="*/*")
        self._body, self._response = request.as_json(symbols), None

    def write(self, request):
        self._body += request.as_json(self._symbols)

    def read(self):
        if self._response is None:
            self._connection.request("POST", PATHS[self._rpc], self._body, self._headers)
            self._response = self._connection.getresponse()
        line = self._response.readline()
        if not line.startswith(b"{"):
            return Failure(grpc.StatusCode.UNKNOWN, line.decode().strip()) if line else ENDED
        document = json.loads(line)
        error = document["error"] if isinstance(document.get("error"), dict) else document
        if "message" in error:
            return Failure(_CODES[error.get("code") or error["grpc_code"]], error["message"])
        return json_format.ParseDict(document.get("result", document), self._rpc.response())

    def close(self):
        if self._response is not None:
            self._response.close()
        self._connection.close()
