"""Turns successes and failures into OpenFeature's ready, stale and error events."""

import os
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Literal, NamedTuple

from openfeature.event import ProviderEvent, ProviderEventDetails
from openfeature.exception import ErrorCode

from .failures import Unavailable
from .log import logger
from .process import is_uwsgi_loader

Emit = Callable[[ProviderEvent, ProviderEventDetails], None]
# An outage is an error after this time, as in flagd's providers.
GRACE_SECONDS = 5
# OpenFeature announces the result of a start after `initialize` returns, which would overwrite an earlier event.
ANNOUNCE_SECONDS = 0.1
READY, STALE, ERROR = ProviderEvent.PROVIDER_READY, ProviderEvent.PROVIDER_STALE, ProviderEvent.PROVIDER_ERROR
Source = Literal["rules", "evaluations"]

# Held during a fork, so that no child inherits OpenFeature's locks from a thread that was emitting an event.
_lock = threading.RLock()


def renew_lock() -> None:
    """For a forked child, in which the thread that held the lock may be gone."""
    global _lock
    _lock = threading.RLock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=lambda: _lock.acquire(), after_in_parent=lambda: _lock.release(), after_in_child=renew_lock
    )


class Problem(NamedTuple):
    event: ProviderEvent
    message: str
    # Since when no server has answered. None if a stale one does.
    since: float | None


class Status:
    """The provider's status is the worse of its two sources'."""

    def __init__(self, emit: Emit) -> None:
        self._emit = emit
        self._event: ProviderEvent | None = READY
        self._problems: dict[Source, Problem] = {}
        self._is_starting = self._is_held = False

    def starting(self) -> None:
        """Holds events back, because OpenFeature announces the result of a start by itself."""
        self._is_starting = self._is_held = True

    def started(self, event: ProviderEvent) -> None:
        """Notes what OpenFeature is about to announce. If that is not the whole truth, the rest follows."""
        with _lock:
            now = time.monotonic()
            self._problems = {name: own._replace(since=own.since and now) for name, own in self._problems.items()}
            self._event, self._is_starting, self._is_held = event, False, bool(self._problems)
        if self._is_held and not is_uwsgi_loader():
            timer = threading.Timer(ANNOUNCE_SECONDS, self.release)
            timer.daemon = True
            with suppress(RuntimeError):
                timer.start()

    def release(self) -> None:
        """Call this once OpenFeature has announced the start."""
        if self._is_held and not self._is_starting:
            self._is_held = False
            self.announce()

    def assume_unknown(self) -> None:
        """The next result is announced in any case."""
        self._event, self._is_starting, self._is_held = None, False, False

    def forget(self, source: Source) -> None:
        with _lock:
            self._problems.pop(source, None)

    def succeeded(self, source: Source) -> None:
        if self._event != READY or source in self._problems:
            self.forget(source)
            self.announce()

    def failed(self, source: Source, error: Unavailable, *, has_values: bool) -> None:
        """`has_values`: the provider has rules or earlier answers to serve."""
        with _lock:
            now, earlier = time.monotonic(), self._problems.get(source)
            since = earlier.since if earlier and earlier.since else now
            was_error = earlier and earlier.event == ERROR
            if error.stale:
                problem = Problem(STALE, f"no server is current ({error}); flags may be out of date", None)
            elif error.refusal:
                problem = Problem(ERROR, f"the server refuses this provider ({error})", since)
            elif was_error or (source == "rules" and not has_values) or now - since >= GRACE_SECONDS:
                problem = Problem(ERROR, f"no node answers ({error})", since)
            else:
                values = "last known values" if has_values else "fallback values"
                problem = Problem(STALE, f"no node answers ({error}); serving {values}", since)
            self._problems[source] = problem
        self.announce()

    def flags_changed(self, flags: list[str]) -> None:
        with _lock:
            self._emit(ProviderEvent.PROVIDER_CONFIGURATION_CHANGED, ProviderEventDetails(flags_changed=flags))

    def announce(self) -> None:
        with _lock:
            none = Problem(READY, "a current server answers again", None)
            event, message, _ = max(self._problems.values(), key=lambda own: own.event == ERROR, default=none)
            if self._is_held or event == self._event:
                return
            is_news, self._event = self._event is not None or event != READY, event
            code = ErrorCode.GENERAL if event == ERROR else None
            self._emit(event, ProviderEventDetails(message=message, error_code=code))
        if is_news:
            logger.warning("featureops: %s", message)
