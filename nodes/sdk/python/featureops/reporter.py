"""Sends events in batches from a background thread. A batch keeps its id across retries, so it counts once."""

import json
import math
import threading
import time
import uuid
from collections import Counter, OrderedDict
from dataclasses import dataclass
from datetime import datetime, timezone
from typing import Any, Literal

from requests import Response

from .context import RECEIPT, encode, reportable, text
from .log import warn
from .nodes import Nodes, Unavailable, pauses

Kind = Literal["evaluations", "outcomes"]
PATH = "/featureops.v1.TrackingService/ReportActivity"
BATCH_EVENTS = 1_000
BATCH_BYTES = 128_000
LINGER_SECONDS = 0.25
# Shared by the nodes, so that a flush of 5 s gets past one that hangs.
REQUEST_SECONDS = 6
MISTAKES = {"UNKNOWN_METRIC", "MISSING_UNIT", "NON_FINITE", "OUT_OF_SCALE", "OVERSIZED", "NO_ROOM", "MISSING_VALUE"}


def _stamp(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, timezone.utc).isoformat(timespec="milliseconds").replace("+00:00", "Z")


@dataclass
class Event:
    kind: Kind
    body: str
    time: float
    count: int = 1

    def fields(self) -> dict[str, Any]:
        counted = {"count": self.count} if self.kind == "evaluations" else {}
        return {**json.loads(self.body), **counted, "eventTime": _stamp(self.time)}


class Reporter:
    def __init__(self, nodes: Nodes, environment: str, max_queue: int) -> None:
        self._nodes = nodes
        self._environment = environment
        self._max_queue = max_queue
        self._exiting = False
        self.reset()

    def reset(self) -> None:
        """Starts empty. A forked child calls this, because its parent sends what was queued."""
        self._nodes.reset()
        self.dropped = 0
        self._changed = threading.Condition()
        self._queue: OrderedDict[object, Event] = OrderedDict()
        self._sizes: Counter[Kind] = Counter()
        self._added = self._finished = self._flush_to = 0
        # Stops the sending thread. None while there is no such thread.
        self._stop: threading.Event | None = None

    def track(self, name: str, fields: dict[str, Any], value: Any) -> None:
        metric, unit = text(name), fields.pop("targetingKey", "")
        try:
            value = None if value is None else float(value)
        except (TypeError, ValueError, OverflowError):
            value = math.nan
        if value is not None and not math.isfinite(value):
            self._drop(1, f"the value of {metric!r} must be a finite number")
        elif not 0 < len(unit) <= 1_024:
            self._drop(1, f"tracking {metric!r} needs a targeting key of 1 to 1,024 characters")
        else:
            outcome = {"metric": metric[:1_024], "unit": unit, "value": value, "attributes": reportable(fields)}
            self._add(Event("outcomes", encode(outcome), time.time()))

    def evaluated(
        self, flag: str, variant: str | None, fields: dict[str, Any], receipt: str | None = None, at: float = 0
    ) -> None:
        """`receipt` is None for an in-process evaluation, and empty for a node's answer that no experiment chose."""
        context = reportable(fields)
        context.pop(RECEIPT, None)
        if receipt:
            context[RECEIPT] = receipt
        event = {"flag": text(flag)[:1_024], "variant": variant or "", "context": context, "noExposure": receipt == ""}
        self._add(Event("evaluations", encode(event), at or time.time()))

    def flush(self, timeout: float) -> bool:
        with self._changed:
            target = self._flush_to = self._added
            dropped, stop = self.dropped, self._stop
            self._changed.notify_all()
            finished = self._changed.wait_for(lambda: self._finished >= target, timeout)
            return finished and (self._stop is stop or self.dropped == dropped)

    def close(self, timeout: float, *, exiting: bool = False) -> None:
        """Flushes, drops what is left and ends the thread. Unless the process is exiting, a new event starts another."""
        deadline = time.monotonic() + timeout
        with self._changed:
            while self._finished < self._added and time.monotonic() < deadline:
                self.flush(deadline - time.monotonic())
            if unsent := self._added - self._finished:
                self._drop(unsent, f"{unsent} were not acknowledged before shutdown")
            self._queue.clear()
            self._sizes.clear()
            if self._stop:
                self._stop.set()
            self._finished, self._stop, self._exiting = self._added, None, exiting
            self._changed.notify_all()

    def _add(self, event: Event) -> None:
        """Never waits. Each kind has its own limit, so evaluations cannot displace outcomes."""
        key = event.body if event.kind == "evaluations" else object()
        with self._changed:
            if queued := self._queue.get(key):
                queued.count += 1
                queued.time = min(queued.time, event.time)
            elif self._exiting:
                self._drop(1, "the process is exiting")
            elif self._sizes[event.kind] >= self._max_queue:
                self._drop(1, "the queue is full; check that the server is reachable, or raise max_queue")
            else:
                self._queue[key] = event
                self._sizes[event.kind] += 1
                self._added += 1
                if self._stop is None:
                    self._stop = threading.Event()
                    threading.Thread(target=self._run, args=[self._stop], name="featureops", daemon=True).start()
                if len(self._queue) in (1, BATCH_EVENTS):
                    self._changed.notify_all()

    def _drop(self, events: int, reason: str) -> None:
        with self._changed:
            self.dropped += events
        warn(f"dropped events: {reason}")

    def _run(self, stop: threading.Event) -> None:
        while batch := self._next_batch(stop):
            self._send(batch, stop)
            with self._changed:
                if not stop.is_set():
                    self._finished += len(batch)
                    self._changed.notify_all()

    def _next_batch(self, stop: threading.Event) -> list[Event]:
        batch: list[Event] = []
        size = 0
        with self._changed:
            self._changed.wait_for(lambda: self._queue or stop.is_set())
            self._changed.wait_for(
                lambda: len(self._queue) >= BATCH_EVENTS or self._flush_to > self._finished, LINGER_SECONDS
            )
            while self._queue and len(batch) < BATCH_EVENTS and size < BATCH_BYTES and not stop.is_set():
                event = self._queue.popitem(last=False)[1]
                self._sizes[event.kind] -= 1
                size += len(event.body)
                batch.append(event)
        return batch

    def _send(self, batch: list[Event], stop: threading.Event) -> None:
        outcomes = [event.fields() for event in batch if event.kind == "outcomes"]
        request = {
            "environment": self._environment,
            "batchId": uuid.uuid4().hex,
            "evaluations": [event.fields() for event in batch if event.kind == "evaluations"],
            "outcomes": outcomes,
        }

        def body() -> bytes:
            return encode({**request, "sendTime": _stamp(time.time())}).encode()

        def read(response: Response) -> None:
            if not response.ok:
                return self._drop(len(batch), f"HTTP {response.status_code}: {response.text[:300]}")
            for verdict in response.json()["verdicts"]:
                if verdict["verdict"] in MISTAKES:
                    reason = f"{outcomes[verdict['index']]['metric']!r}: {verdict['detail']}"
                    if verdict.get("stored"):
                        warn(reason)
                    else:
                        self._drop(1, reason)

        for pause in pauses():
            try:
                return self._nodes.post(PATH, body, read, REQUEST_SECONDS)
            except Unavailable as error:
                if error.rejected:
                    return self._drop(len(batch), str(error))
                warn(f"cannot report events ({error}); retrying")
            if stop.wait(pause):
                return
