"""The former name of what lets tasks take turns: see `Scheduler.turn`."""

from kvstore.server.scheduling.scheduler import Scheduler as Turnstile

__all__ = ["Turnstile"]
