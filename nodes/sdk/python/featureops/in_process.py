"""Keeps the rules for in-process evaluation current, by following the sync stream of a current server."""

import threading
import time
from collections.abc import Callable
from contextlib import closing

from openfeature.exception import ProviderNotReadyError

from .failures import Unavailable
from .nodes import pauses
from .process import is_uwsgi_loader
from .status import Status
from .sync import Sync

# A worker that starts its stream on first use has rules as old as its fork. It waits this long for the current ones.
CATCH_UP_SECONDS = 1
# Limits the search for another server. With the 6 s in which a stream is found dead, that stays below 10 s.
SEARCH_SECONDS = 3
# The longest pause between attempts, and so the delay until the provider follows a node that is back.
RETRY_SECONDS = 1


class InProcess:
    def __init__(self, sync: Sync, status: Status, timeout: float, on_hang: Callable[[Unavailable], None]) -> None:
        self._on_hang = on_hang
        self.sync, self._nodes, self._status, self._timeout = sync, sync.nodes, status, timeout
        self.problem: Unavailable | None = Unavailable("the provider is not initialized")
        # Set once waiting longer would not help the start.
        self._settled = threading.Event()
        self._catch_up_until = 0.0
        self._stop: threading.Event | None = None

    def start(self) -> None:
        if self._stop is None:
            self._settled, self._stop = threading.Event(), threading.Event()
            self.problem = Unavailable("no answer in time")
            if is_uwsgi_loader():
                self._connect(self._stop, follow=False)
            else:
                threading.Thread(target=self._run, args=[self._stop], name="featureops", daemon=True).start()

    def wait(self) -> None:
        """Raises if a server refuses the provider, or if there are no rules, not even saved ones."""
        self._settled.wait(0 if is_uwsgi_loader() else self._timeout)
        if problem := self.problem:
            has_rules = self.sync.snapshot is not None
            if not self._settled.is_set():
                self._status.failed("rules", problem, has_values=has_rules)
            if problem.refusal or not has_rules:
                raise ProviderNotReadyError(f"cannot load the flags ({problem}); retrying")

    def stop(self) -> None:
        if self._stop:
            self._stop.set()
        self._stop = None
        self._status.forget("rules")

    def after_fork(self) -> None:
        if self._stop:
            self._restart()

    def after_patch(self) -> None:
        if self._stop:
            self._stop.set()
            self._restart()

    def _restart(self) -> None:
        self._stop, self._catch_up_until = None, time.monotonic() + min(CATCH_UP_SECONDS, self._timeout)
        self.start()

    @property
    def is_catching_up(self) -> bool:
        return time.monotonic() < self._catch_up_until

    def catch_up(self) -> None:
        self._settled.wait(max(self._catch_up_until - time.monotonic(), 0))

    def _run(self, stop: threading.Event) -> None:
        waits = pauses(longest=RETRY_SECONDS)
        while not stop.is_set():
            if self._connect(stop):
                waits = pauses(first=0.5, longest=RETRY_SECONDS)
            stop.wait(next(waits))

    def _connect(self, stop: threading.Event, *, follow: bool = True) -> bool:
        """Follows the best server for as long as it is current. Returns whether it was.

        Of a stale server it takes only the first status and the rules, so that the next call tries the others again.
        """
        was_current, earlier = False, self.sync.snapshot
        try:
            url = self._nodes.check(min(self._timeout, SEARCH_SECONDS) if earlier else self._timeout).url
        except Unavailable as error:
            self._report(stop, error)
            return False
        try:
            with closing(self.sync.follow(url)) as stamps:
                for stamp in stamps:
                    # Another server may be current, so a stream that turns stale or breaks is no outage yet.
                    if stop.is_set() or (was_current and not stamp.is_current):
                        break
                    self._report(stop, None if stamp.is_current else Unavailable.behind(url))
                    held, was_current = self.sync.snapshot, stamp.is_current
                    if held and earlier and (changed := held.changed_since(earlier)):
                        self._status.flags_changed(changed)
                    earlier = held
                    if not (follow and was_current):
                        break
        except Unavailable as error:
            self._nodes.leave(url)
            # A search for another server would only delay the report, if there is none.
            if not was_current or (error.busy and self._nodes.current == url):
                self._report(stop, error)
        return was_current

    def _report(self, stop: threading.Event, problem: Unavailable | None) -> None:
        if stop.is_set():
            return
        self.problem, has_rules = problem, self.sync.snapshot is not None
        if problem:
            self._status.failed("rules", problem, has_values=has_rules)
            if problem.busy and has_rules:
                self._on_hang(problem)
        else:
            self._status.succeeded("rules")
        if has_rules or (problem and problem.refusal):
            self._settled.set()
