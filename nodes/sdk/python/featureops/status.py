"""Turns successes and failures into OpenFeature's ready, stale and error events."""

import os
import threading
import time
from collections.abc import Callable

from openfeature.event import ProviderEvent, ProviderEventDetails
from openfeature.exception import ErrorCode

from .log import logger
from .nodes import Unavailable

Emit = Callable[[ProviderEvent, ProviderEventDetails], None]
# An outage is an error after this time, as in flagd's providers.
GRACE_SECONDS = 5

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


class Status:
    def __init__(self, emit: Emit) -> None:
        self._emit = emit
        self._event: ProviderEvent | None = ProviderEvent.PROVIDER_READY
        self._since = 0.0

    def assume(self, event: ProviderEvent | None) -> None:
        """Notes what OpenFeature has announced by itself. After None, the next result is announced in any case."""
        self._event = event

    def succeeded(self) -> None:
        if self._event != ProviderEvent.PROVIDER_READY:
            self._change(ProviderEvent.PROVIDER_READY, "a node answers again")

    def failed(self, error: Unavailable, *, has_values: bool = True) -> None:
        with _lock:
            is_new = self._event in (None, ProviderEvent.PROVIDER_READY)
            if is_new:
                self._since = time.monotonic()
            if error.rejected or not has_values or time.monotonic() - self._since >= GRACE_SECONDS:
                self._change(ProviderEvent.PROVIDER_ERROR, f"no node answers ({error})", ErrorCode.GENERAL)
            elif is_new:
                self._change(ProviderEvent.PROVIDER_STALE, f"no node answers ({error}); serving last known values")

    def flags_changed(self, flags: list[str]) -> None:
        with _lock:
            self._emit(ProviderEvent.PROVIDER_CONFIGURATION_CHANGED, ProviderEventDetails(flags_changed=flags))

    def _change(self, event: ProviderEvent, message: str, code: ErrorCode | None = None) -> None:
        with _lock:
            if event == self._event:
                return
            is_news, self._event = self._event is not None or event != ProviderEvent.PROVIDER_READY, event
            self._emit(event, ProviderEventDetails(message=message, error_code=code))
        if is_news:
            logger.warning("featureops: %s", message)
