"""Failures of ``kvstore snapshot`` that need their own handling or exit code."""


class BadArguments(Exception):
    """The flags contradict each other, or one has an invalid value."""


class NotSaved(Exception):
    """Under the name etcdctl, any failure of ``snapshot save``."""


class MemberFailed(Exception):
    """One member gave no usable snapshot. The advice follows the reason if no other member does."""

    def __init__(self, reason: str, advice: str = "", *, has_written: bool = False) -> None:
        super().__init__(reason)
        self.advice = advice
        self.has_written = has_written
