"""A member that raises an exception at any line of its source that a test chooses.

``python tests/fuzz/tripwire.py server FLAGS`` takes orders on a socket beside its data directory.
"""

import json
import linecache
import re
import socket
import sys
import threading
from contextlib import closing
from pathlib import Path
from sys import monitoring

PROGRAM = (sys.executable, "-P", __file__, "server")
TOOL = monitoring.DEBUGGER_ID
LINE = monitoring.events.LINE
_CANNOT_RAISE = re.compile(
    r" *(try:|except\b|(async )?with |(return|continue|break)$"
    r"|(return|self\.\w+ =) (True|False|None)$)"
)
"""Lines that are no points. A `with` line also runs before its exit, which no real bug can skip."""


class Tripped(Exception):
    """The injected bug."""


def _address(data_dir):
    return f"{data_dir}.wire"


def remote_control(member):
    """Return a context with a function that calls a method of the member's `Tripwire`."""
    link = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    link.connect(_address(member.data_dir))

    def order(*words):
        link.send(json.dumps(words).encode())
        return json.loads(link.recv(1 << 20))

    order.close = link.close
    return closing(order)


class Tripwire:
    """A point is (file below kvstore/server, line, function)."""

    def __init__(self):
        self._codes = {}
        self._seen = set()
        self._armed = None
        self._skips = 0
        self._has_tripped = False
        monitoring.use_tool_id(TOOL, "tripwire")

    def record(self):
        """Begin to note which points the member passes."""
        self._seen = set()
        monitoring.register_callback(TOOL, LINE, self._note)
        monitoring.set_events(TOOL, LINE)
        monitoring.restart_events()

    def _note(self, code, line):
        _, is_server, file = code.co_filename.partition("/kvstore/server/")
        text = linecache.getline(code.co_filename, line)
        if is_server and code.co_name != "<module>" and not _CANNOT_RAISE.match(text):
            point = (file, line, code.co_qualname)
            self._codes[point] = code
            self._seen.add(point)
        return monitoring.DISABLE

    def recorded(self):
        monitoring.set_events(TOOL, 0)
        monitoring.restart_events()
        return sorted(self._seen)

    def arm(self, point, skips):
        """Raise once at a recorded point, after the member has passed it `skips` times."""
        self._armed = tuple(point)
        self._skips = skips
        self._has_tripped = False
        monitoring.register_callback(TOOL, LINE, self._trip)
        monitoring.set_local_events(TOOL, self._codes[self._armed], LINE)

    def _trip(self, code, line):
        if self._armed is not None and line == self._armed[1] and not self._has_tripped:
            self._skips -= 1
            if self._skips < 0:
                self._has_tripped = True
                raise Tripped(self._armed)

    def disarm(self):
        """Return whether the exception was raised."""
        point, self._armed = self._armed, None
        monitoring.set_local_events(TOOL, self._codes[point], 0)
        return self._has_tripped

    def defer(self, is_on):
        """Leave the member no time, so that it queues all work as under overload."""
        from kvstore.server.scheduling import scheduler

        scheduler.BUDGET_S, scheduler.FLOODED_S = (0, 0) if is_on else (1, 1)


def _take_orders(listener):
    tripwire = Tripwire()
    link, _ = listener.accept()
    while message := link.recv(4096):
        name, *arguments = json.loads(message)
        link.send(json.dumps(getattr(tripwire, name)(*arguments)).encode())


def main():
    from kvstore.cli.main import main as kvstore
    from kvstore.server.client_port import listener

    listener.TICK_S = 0.01  # so that timers run during short visits
    [data_dir] = [word.partition("=")[2] for word in sys.argv if word.startswith("--data-dir=")]
    Path(_address(data_dir)).unlink(missing_ok=True)
    Path(data_dir).parent.mkdir(parents=True, exist_ok=True)
    orders = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    orders.bind(_address(data_dir))
    orders.listen()
    threading.Thread(target=_take_orders, args=(orders,), daemon=True).start()
    sys.exit(kvstore(sys.argv[1:]))


if __name__ == "__main__":
    main()
