"""A small client of kube-apiserver, for the control plane's own requests."""

import contextlib
import http.client
import json
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

HOST: Final = "127.0.0.1"
TIMEOUT_S: Final = 15.0
JSON: Final = "application/json"
APPLY: Final = "application/apply-patch+yaml"
MERGE: Final = "application/merge-patch+json"
STRATEGIC: Final = "application/strategic-merge-patch+json"
_DISCOVERY: Final = f"{JSON};g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,{JSON}"

Object = dict[str, Any]


class ApiError(Exception):
    """A request has failed. `status` is 0 if it got no response."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


class Api:
    """A client with admin rights. Its methods raise ApiError, and any thread may call them."""

    def __init__(self, port: int, authority: Path, token: str) -> None:
        self._port = port
        self._token = token
        self._context = ssl.create_default_context(cafile=authority)

    def request(
        self, method: str, path: str, body: Object | str | None = None, kind: str = JSON
    ) -> Object:
        """Send a body of the media type `kind`, and return the response."""
        text = json.dumps(body) if isinstance(body, dict) else body
        with self._response(method, path, text, {"Content-Type": kind}) as response:
            return dict(json.load(response))

    def can_get(self, path: str) -> bool:
        """Return whether a GET succeeds. This raises nothing."""
        with contextlib.suppress(ApiError), self._response("GET", path, None, {}):
            return True
        return False

    def watch(self, path: str) -> Iterator[Object]:
        """Yield the events of a watch, which must end within `TIMEOUT_S`."""
        with self._response("GET", path, None, {}) as response:
            yield from map(json.loads, response)

    def resources(self) -> dict[str, list[Object]]:
        """Return the resources of each apiVersion, as in aggregated discovery."""
        found = {}
        for path in ("/api", "/apis"):
            with self._response("GET", path, None, {"Accept": _DISCOVERY}) as response:
                for group in json.load(response).get("items", ()):
                    for version in group["versions"]:
                        name = f"{group['metadata'].get('name', '')}/{version['version']}"
                        found[name.lstrip("/")] = version.get("resources", [])
        return found

    @contextlib.contextmanager
    def _response(
        self, method: str, path: str, body: str | None, headers: dict[str, str]
    ) -> Iterator[http.client.HTTPResponse]:
        connection = http.client.HTTPSConnection(
            HOST, self._port, timeout=TIMEOUT_S, context=self._context
        )
        headers |= {"Authorization": f"Bearer {self._token}", "User-Agent": "kvstore"}
        try:
            connection.request(method, path, None if body is None else body.encode(), headers)
            with connection.getresponse() as response:
                if response.status >= http.client.MULTIPLE_CHOICES:
                    raise ApiError(response.status, _message(response))
                yield response
        except (OSError, ValueError, http.client.HTTPException) as error:
            raise ApiError(0, f"kube-apiserver does not answer: {error}") from None
        finally:
            connection.close()


def _message(response: http.client.HTTPResponse) -> str:
    with contextlib.suppress(ValueError, KeyError, TypeError):
        return str(json.load(response)["message"])
    return f"{response.status} {response.reason}"
