"""The entry point of ``kvstore`` and ``python -m kvstore``."""

import signal
import sys


def main() -> int:
    """Run the command; return its exit code."""
    # As `kvstore.cli.signals.hold`, but before any import that takes time.
    if hasattr(signal, "pthread_sigmask"):
        signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGINT, signal.SIGTERM))
    from kvstore.cli.main import main as run

    return run()


if __name__ == "__main__":
    sys.exit(main())
