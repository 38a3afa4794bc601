"""Process metrics, named as in Go's Prometheus client.

They are read at each scrape. Without /proc, there are only the CPU time and the limits.
"""

import resource
import time
from typing import Final

from kvstore.server.services.exposition import Value
from kvstore.system import procfs

_UNLIMITED: Final = float(2**64 - 1)
"""The value that Go's client shows if there is no limit."""


def process_metrics() -> dict[str, Value]:
    max_fds = _limit(resource.RLIMIT_NOFILE)
    values: dict[str, Value] = {
        "os_fd_limit": max_fds,
        "process_cpu_seconds_total": time.process_time(),
        "process_max_fds": max_fds,
        "process_virtual_memory_max_bytes": _limit(resource.RLIMIT_AS),
    }
    if usage := procfs.usage():
        received, sent = procfs.network_bytes()
        values |= {
            "os_fd_used": usage.open_files,
            "process_open_fds": usage.open_files,
            "process_virtual_memory_bytes": usage.virtual_bytes,
            "process_resident_memory_bytes": usage.resident_bytes,
            "process_start_time_seconds": usage.started_s,
            "process_network_receive_bytes_total": received,
            "process_network_transmit_bytes_total": sent,
        }
    return values


def _limit(which: int) -> float:
    soft = resource.getrlimit(which)[0]
    return _UNLIMITED if soft == resource.RLIM_INFINITY else soft
