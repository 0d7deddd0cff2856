"""Sends events in batches from a background thread. A batch keeps its id across retries, so it counts once."""

import json
import logging
import random
import threading
import uuid
from collections import Counter, OrderedDict
from dataclasses import dataclass, field
from datetime import datetime, timezone
from typing import Any, Literal

import requests

logger = logging.getLogger("featureops")

Kind = Literal["evaluations", "outcomes"]
BATCH_EVENTS = 1_000
BATCH_BYTES = 128_000
LINGER_SECONDS = 0.25
MISTAKES = {"UNKNOWN_METRIC", "MISSING_UNIT", "NON_FINITE", "OUT_OF_SCALE", "OVERSIZED", "NO_ROOM", "MISSING_VALUE"}


def _now() -> str:
    return datetime.now(timezone.utc).isoformat(timespec="milliseconds").replace("+00:00", "Z")


@dataclass
class Event:
    kind: Kind
    body: str
    count: int = 1
    time: str = field(default_factory=_now)

    def fields(self) -> dict[str, Any]:
        counted = {"count": self.count} if self.kind == "evaluations" else {}
        return {**json.loads(self.body), **counted, "eventTime": self.time}


class Reporter:
    def __init__(self, url: str, environment: str, headers: dict[str, str], max_queue: int) -> None:
        self._url = f"{url.rstrip('/')}/featureops.v1.TrackingService/ReportActivity"
        self._environment = environment
        self._headers = headers
        self._max_queue = max_queue
        self.reset()

    def reset(self) -> None:
        """Starts empty. A forked child calls this, because its parent sends what was queued."""
        self.dropped = 0
        self._changed = threading.Condition()
        self._queue: OrderedDict[object, Event] = OrderedDict()
        self._sizes: Counter[Kind] = Counter()
        self._added = self._finished = self._flush_to = 0
        self._warned: set[str] = set()
        self._closed = threading.Event()
        self._thread: threading.Thread | None = None

    def add(self, kind: Kind, body: str) -> None:
        """Never waits. Each kind has its own limit, so evaluations cannot displace outcomes."""
        key = body if kind == "evaluations" else object()
        with self._changed:
            if key in self._queue:
                self._queue[key].count += 1
            elif self._closed.is_set():
                self.drop(1, "the provider is shut down")
            elif self._sizes[kind] >= self._max_queue:
                self.drop(1, "the queue is full; check that the server is reachable, or raise max_queue")
            else:
                self._queue[key] = Event(kind, body)
                self._sizes[kind] += 1
                self._added += 1
                if self._thread is None:
                    self._thread = threading.Thread(target=self._run, name="featureops", daemon=True)
                    self._thread.start()
                if len(self._queue) in (1, BATCH_EVENTS):
                    self._changed.notify_all()

    def drop(self, events: int, reason: str) -> None:
        with self._changed:
            self.dropped += events
        self.warn(f"dropped events: {reason}")

    def warn(self, message: str) -> None:
        """Logs each message once."""
        if message not in self._warned and len(self._warned) < 100:
            self._warned.add(message)
            logger.warning("featureops: %s", message)

    def flush(self, timeout: float) -> bool:
        with self._changed:
            target = self._flush_to = self._added
            self._changed.notify_all()
            return self._changed.wait_for(lambda: self._finished >= target, timeout)

    def close(self, timeout: float) -> None:
        self.flush(0 if self._closed.is_set() else timeout)
        with self._changed:
            if not self._closed.is_set() and (unsent := self._added - self._finished):
                self.drop(unsent, f"{unsent} were not acknowledged before shutdown")
            self._closed.set()
            self._changed.notify_all()

    def _run(self) -> None:
        with requests.Session() as session:
            while batch := self._next_batch():
                self._send(session, batch)
                with self._changed:
                    self._finished += len(batch)
                    self._changed.notify_all()

    def _next_batch(self) -> list[Event]:
        batch: list[Event] = []
        size = 0
        with self._changed:
            self._changed.wait_for(lambda: self._queue or self._closed.is_set())
            self._changed.wait_for(
                lambda: len(self._queue) >= BATCH_EVENTS or self._flush_to > self._finished, LINGER_SECONDS
            )
            while self._queue and len(batch) < BATCH_EVENTS and size < BATCH_BYTES and not self._closed.is_set():
                event = self._queue.popitem(last=False)[1]
                self._sizes[event.kind] -= 1
                size += len(event.body)
                batch.append(event)
        return batch

    def _send(self, session: requests.Session, batch: list[Event]) -> None:
        outcomes = [event.fields() for event in batch if event.kind == "outcomes"]
        request: dict[str, Any] = {
            "environment": self._environment,
            "batchId": uuid.uuid4().hex,
            "evaluations": [event.fields() for event in batch if event.kind == "evaluations"],
            "outcomes": outcomes,
        }
        pause = 0.1
        while True:
            try:
                request["sendTime"] = _now()
                response = session.post(self._url, json=request, headers=self._headers, timeout=10)
                if 400 <= response.status_code < 500 and response.status_code not in (408, 429):
                    return self.drop(len(batch), f"HTTP {response.status_code}: {response.text[:300]}")
                response.raise_for_status()
                for verdict in response.json()["verdicts"]:
                    if verdict["verdict"] in MISTAKES:
                        reason = f"{outcomes[verdict['index']]['metric']!r}: {verdict['detail']}"
                        if verdict.get("stored"):
                            self.warn(reason)
                        else:
                            self.drop(1, reason)
                return None
            except (OSError, LookupError, TypeError) as error:
                self.warn(f"cannot report to {self._url} ({type(error).__name__}); retrying")
            if self._closed.wait(random.uniform(pause / 2, pause)):
                return None
            pause = min(2 * pause, 2)
