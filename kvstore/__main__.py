"""The entry point of ``kvstore`` and ``python -m kvstore``."""

import os
import signal
import sys


def main() -> int:
    """Run the command; return its exit code."""
    # As `kvstore.cli.signals.hold`, but before any import that takes time.
    if hasattr(signal, "pthread_sigmask"):
        signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGINT, signal.SIGTERM))
    _leave_ascii()
    if None in (sys.stdin, sys.stdout, sys.stderr):
        from kvstore.system.inherited import prepare_streams

        prepare_streams()
    from kvstore.cli.main import main as run

    return run()


def _leave_ascii() -> None:
    """Restart in UTF-8 mode if Python could not encode the paths in a config file."""
    has_config_file = "ETCD_CONFIG_FILE" in os.environ or "-config-file" in " ".join(sys.argv)
    if has_config_file and sys.getfilesystemencoding() == "ascii":
        os.execv(sys.executable, [sys.executable, "-X", "utf8", *sys.orig_argv[1:]])


if __name__ == "__main__":
    # With -m, a raft.py in the working directory would hide our package.
    if not sys.flags.safe_path and sys.path[0] != os.path.dirname(os.path.dirname(__file__)):
        sys.path.append(sys.path.pop(0))
    sys.exit(main())
