"""etcdctl's variables, which lead a program that names no endpoints to a test's cluster."""

from __future__ import annotations

import functools
import inspect
import os
import re
import subprocess
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from kvstore.testing.security import ROOT

if TYPE_CHECKING:
    from kvstore.testing.cluster import Cluster

AMBIGUOUS: Final = "unix:///this-test-has-several-clusters/so-name-the-endpoints"
TOO_EARLY: Final = "unix:///the-cluster-has-not-started/so-depend-on-its-fixture"
"""Endpoints that explain their own failure. Without any, clients would use the default port."""
_COMMAND: Final = re.compile(r"""(?:^|[\s/;|&(`"'])(?:etcdctl[\d.-]*|kvstore)["']?\s""")
_POPEN: Final = inspect.signature(subprocess.Popen.__init__)


def variables_of(clusters: Sequence[Cluster]) -> dict[str, str]:
    """Return the variables for a test that holds these clusters."""
    if len(clusters) != 1:
        return {"ETCDCTL_ENDPOINTS": AMBIGUOUS if clusters else TOO_EARLY}
    (cluster,) = clusters
    values = {"ENDPOINTS": ",".join(cluster.client_urls if cluster.tls else cluster.endpoints)}
    if tls := cluster.tls:
        values |= {"CACERT": tls.cacert, "CERT": tls.cert, "KEY": tls.key}
    if cluster.root_password:
        values["USER"] = f"{ROOT}:{cluster.root_password}"
    return {f"ETCDCTL_{name}": value for name, value in values.items() if value}


def yielding_to_flags(
    init: Callable[..., None], variables: Mapping[str, str]
) -> Callable[..., None]:
    """Wrap ``Popen.__init__``, because etcdctl refuses a flag together with its variable."""

    @functools.wraps(init)
    def start(*args: Any, **kwargs: Any) -> None:
        call = _POPEN.bind(*args, **kwargs)
        words = call.arguments["args"]
        if not isinstance(words, str | bytes | os.PathLike):
            words = call.arguments["args"] = list(words)
        command = " ".join(map(os.fsdecode, words if isinstance(words, list) else [words]))
        given = call.arguments.get("env")
        unwanted = {pair for pair in variables.items() if _has_flag(command, pair[0])}
        if given is None and _has_flag(command, "ETCDCTL_ENDPOINTS"):  # it may mean another server
            unwanted = set(variables.items())
        if unwanted:
            inherited = (os.environ if given is None else given).items()
            call.arguments["env"] = dict(pair for pair in inherited if pair not in unwanted)
        init(*call.args, **call.kwargs)

    return start


def _has_flag(command: str, variable: str) -> bool:
    """Return whether each etcdctl or kvstore in a command line has the flag for a variable."""
    flag = variable.removeprefix("ETCDCTL_").lower()
    return 0 < len(_COMMAND.findall(command)) <= len(re.findall(rf"--{flag}[=\s]", command))
