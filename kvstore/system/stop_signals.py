"""The signals on which a long-running command stops gracefully."""

from __future__ import annotations

import signal


def stop_signals() -> list[signal.Signals]:
    """Return the signals to handle. An ignored SIGHUP, as under ``nohup``, must stay ignored."""
    handle_hup = hasattr(signal, "SIGHUP") and signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN
    return [signal.SIGTERM, signal.SIGINT, *([signal.SIGHUP] if handle_hup else [])]
