"""Keeps the released name `Turnstile` as an alias of `Scheduler`."""

from kvstore.server.scheduling.scheduler import Scheduler as Turnstile

__all__ = ["Turnstile"]
