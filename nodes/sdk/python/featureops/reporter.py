"""Sends events in batches from a background thread. A batch keeps its id across retries, so it counts once."""

import json
import math
import threading
import time
import uuid
from collections import Counter, OrderedDict
from dataclasses import dataclass, field
from datetime import datetime, timezone
from functools import lru_cache
from typing import Any, Literal

from requests import Response

from .context import EVENT_ID, RECEIPT, encode, key_text, reportable, text
from .log import warn
from .nodes import Nodes, Unavailable, describe_response, pauses
from .process import is_uwsgi_loader

# Reads are "evaluations" if their context matters, and otherwise "counts", with a few "samples" of their contexts.
Kind = Literal["evaluations", "samples", "counts", "outcomes"]
PATH = "/featureops.v1.TrackingService/ReportActivity"
# Starts the id of each batch, so that a server can learn this clock's offset. Forked workers share both.
_SENDER = uuid.uuid4().hex
BATCH_EVENTS = 1_000
BATCH_BYTES = 128_000
LINGER_SECONDS = 0.25
MAX_SAMPLES = 100
# Pairs of flag and variant. Only an application that makes up flag keys has so many.
MAX_COUNTS = 100_000
# How long an event waits for room in a full queue, while servers answer.
ROOM_SECONDS = 2
# Shared by the nodes, so that a flush of 5 s gets past one that hangs.
REQUEST_SECONDS = 6
MISTAKES = {"UNKNOWN_METRIC", "MISSING_UNIT", "NON_FINITE", "OUT_OF_SCALE", "OVERSIZED", "NO_ROOM", "MISSING_VALUE"}


def _stamp(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, timezone.utc).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _event_id(value: object) -> str:
    if isinstance(value, str) or type(value) is int or (isinstance(value, float) and value.is_integer()):
        return key_text(value)
    warn(f"{EVENT_ID} is ignored: it must be text or a whole number")
    return ""


def _read(flag: str, variant: str | None, **more: object) -> str:
    return encode({"flag": text(flag)[:1_024], "variant": variant or "", **more})


@lru_cache(maxsize=10_000)
def _count(flag: str, variant: str | None, wrong_type: bool) -> str:
    return _read(flag, variant, noExposure=True, **({"wrongType": True} if wrong_type else {}))


def _context(fields: dict[str, Any], receipt: str | None) -> dict[str, Any]:
    context = reportable(fields)
    context.pop(RECEIPT, None)
    return context | ({RECEIPT: receipt} if receipt else {})


@dataclass
class Event:
    kind: Kind
    body: str
    time: float
    count: int = 1

    def fields(self) -> dict[str, Any]:
        counted = {"count": self.count} if self.kind != "outcomes" else {}
        return {**json.loads(self.body), **counted, "eventTime": _stamp(self.time)}


@dataclass
class Batch:
    events: list[Event]
    id: str = field(default_factory=lambda: uuid.uuid4().hex)


class Reporter:
    def __init__(self, nodes: Nodes, environment: str, max_queue: int, timeout: float) -> None:
        self._nodes = nodes
        self._environment = environment
        self._max_queue = max_queue
        self._room_seconds = min(ROOM_SECONDS, timeout)
        self._exiting = False
        self.reset()

    def reset(self) -> None:
        """Starts empty. A forked child calls this, because its parent sends what was queued."""
        self._nodes.reset()
        self.dropped = self._dropped_at_flush = 0
        self._changed = threading.Condition()
        self._queue: OrderedDict[object, Event] = OrderedDict()
        self._sizes: Counter[Kind] = Counter()
        # By user: how many events had been queued with their last exposure.
        self._exposed: dict[str, int] = {}
        self._added = self._finished = self._flush_to = 0
        # Stops the sending thread. None while there is no such thread.
        self._stop: threading.Event | None = None
        self._sending: Batch | None = None
        self._is_cut_off = False
        # Whether waiting for room is worthwhile: no send has failed or stalled since the last one that succeeded.
        self._is_flowing = True

    def after_patch(self) -> None:
        """Hands the queue and the unanswered batch to a greenlet. A native lock does not keep greenlets apart."""
        with self._changed:
            if self._stop:
                self._stop.set()
            self._changed.notify_all()
            self._changed, self._stop = threading.Condition(), None
        self._nodes.reset()
        with self._changed:
            self._start()

    def track(self, name: str, fields: dict[str, Any], value: Any) -> None:
        metric, unit = text(name), fields.pop("targetingKey", "")
        try:
            value = None if value is None else float(value)
        except (TypeError, ValueError, OverflowError):
            value = math.nan
        if value is not None and not math.isfinite(value):
            self.drop(1, f"the value of {metric!r} must be a finite number")
        elif not 0 < len(unit) <= 1_024:
            self.drop(1, f"tracking {metric!r} needs a targeting key of 1 to 1,024 characters")
        else:
            named = {"id": _event_id(fields.pop(EVENT_ID))} if EVENT_ID in fields else {}
            attributes = reportable(fields)
            outcome = {"metric": metric[:1_024], "unit": unit, "value": value, "attributes": attributes, **named}
            self._add(Event("outcomes", encode(outcome), time.time()))

    def evaluated(
        self, flag: str, variant: str | None, fields: dict[str, Any], receipt: str | None = None, at: float = 0
    ) -> None:
        """`receipt` is None for an in-process evaluation, and empty for a node's answer that no experiment chose."""
        body = _read(flag, variant, context=_context(fields, receipt), noExposure=receipt == "")
        self._add(Event("evaluations", body, at or time.time()))
        if receipt is None:
            if len(self._exposed) > 2 * self._max_queue:
                self._exposed = dict(list(self._exposed.items())[-self._max_queue :])
            self._exposed[fields.get("targetingKey", "")] = self._added

    def publish(self, visitor: str, timeout: float) -> None:
        """Waits for a visitor's queued exposures. A node must have them to keep the variant at the sign-in."""
        with self._changed:
            if self._is_flowing and self._exposed.pop(visitor, 0) > self._finished:
                self._drain(timeout)

    def counted(
        self,
        flag: str,
        variant: str | None,
        fields: dict[str, Any],
        *,
        is_split: bool = False,
        wrong_type: bool = False,
    ) -> None:
        """A read that no experiment chose. Nodes compare the samples of a split with their own hash."""
        if "anonymousId" in fields and not wrong_type:
            # Nodes link the two ids.
            self.evaluated(flag, variant, fields, receipt="")
        elif self._sizes["samples"] < MAX_SAMPLES and not wrong_type:
            body = _read(flag, variant, context=_context(fields, None), noExposure=not is_split)
            self._add(Event("samples", body, time.time()))
        else:
            self._add(Event("counts", _count(flag[:1_024], variant, wrong_type), time.time()))

    def may_track(self, timeout: float) -> bool:
        """Whether a server accepts an empty batch."""
        body = encode({"environment": self._environment, "batchId": uuid.uuid4().hex}).encode()
        try:
            return self._nodes.post(PATH, lambda: body, lambda response: response.ok, timeout)[0]
        except Unavailable:
            return False

    def flush(self, timeout: float) -> bool:
        with self._changed:
            dropped = self._dropped_at_flush
            finished = self._drain(timeout)
            self._dropped_at_flush = self.dropped
            return finished and self.dropped == dropped

    def _drain(self, timeout: float) -> bool:
        target = self._hurry()
        return self._changed.wait_for(lambda: self._finished >= target, timeout)

    def _hurry(self) -> int:
        """Makes the thread send what is queued without lingering. Returns how many events that covers."""
        self._flush_to = self._added
        self._start()
        self._changed.notify_all()
        return self._flush_to

    def close(self, timeout: float, *, exiting: bool = False) -> None:
        """Flushes, drops what is left and ends the thread. Unless the process is exiting, a new event starts another."""
        deadline = time.monotonic() + timeout
        with self._changed:
            while self._finished < self._added and time.monotonic() < deadline:
                self._drain(deadline - time.monotonic())
            if unsent := self._added - self._finished:
                self.drop(unsent, f"{unsent} were not acknowledged before shutdown")
            self._sending = None
            self._queue.clear()
            self._sizes.clear()
            if self._stop:
                self._stop.set()
            self._finished, self._stop, self._exiting = self._added, None, exiting
            self._changed.notify_all()

    def _add(self, event: Event) -> None:
        """Each kind has its own limit, so that none displaces another. A loop that outruns the sender waits for it."""
        key = object() if event.kind == "outcomes" else event.body
        limit = MAX_COUNTS if event.kind in ("samples", "counts") else self._max_queue

        def has_room() -> bool:
            return self._sizes[event.kind] < limit or key in self._queue

        with self._changed:
            if self._is_flowing and not has_room():
                self._hurry()
                if not self._changed.wait_for(lambda: has_room() or not self._is_flowing, self._room_seconds):
                    self._is_flowing = False
            if queued := self._queue.get(key):
                queued.count += 1
                queued.time = min(queued.time, event.time)
            elif self._exiting:
                self.drop(1, "the process is exiting")
            elif not has_room():
                self.drop(1, "the queue is full; check that the server is reachable, or raise max_queue")
            else:
                self._queue[key] = event
                self._sizes[event.kind] += 1
                self._added += 1
                self._start()
                if len(self._queue) in (1, BATCH_EVENTS):
                    self._changed.notify_all()

    def _start(self) -> None:
        if is_uwsgi_loader():
            self._send_now()
        elif self._stop is None and self._finished < self._added:
            stop = self._stop = threading.Event()
            try:
                threading.Thread(target=self._run, args=[stop, self._changed], name="featureops", daemon=True).start()
            except RuntimeError as error:
                self._stop = None
                warn(f"cannot report events ({error}); retrying")

    def _send_now(self) -> None:
        """Sends without a thread. After a failure the loader drops its events, so that an outage delays it once."""
        once = threading.Event()
        once.set()
        while self._queue:
            batch = self._take_batch()
            self._is_cut_off = self._is_cut_off or not self._send(batch.events, batch.id, once)
            if self._is_cut_off:
                self.drop(len(batch.events), "no node answered while uWSGI loaded the application")
            self._finished += len(batch.events)

    def drop(self, events: int, reason: str) -> None:
        with self._changed:
            self.dropped += events
        warn(f"dropped events: {reason}")

    def _run(self, stop: threading.Event, changed: threading.Condition) -> None:
        while batch := self._next_batch(stop, changed):
            self._send(batch.events, batch.id, stop)
            with changed:
                if not stop.is_set():
                    self._finished += len(batch.events)
                    self._sending = None
                    changed.notify_all()

    def _next_batch(self, stop: threading.Event, changed: threading.Condition) -> Batch | None:
        with changed:
            if self._sending and not stop.is_set():
                return self._sending
            changed.wait_for(lambda: self._queue or stop.is_set())
            changed.wait_for(
                lambda: stop.is_set() or len(self._queue) >= BATCH_EVENTS or self._flush_to > self._finished,
                LINGER_SECONDS,
            )
            if stop.is_set():
                return None
            self._sending = self._take_batch()
            changed.notify_all()
            return self._sending

    def _take_batch(self) -> Batch:
        events: list[Event] = []
        size = 0
        while self._queue and len(events) < BATCH_EVENTS and size < BATCH_BYTES:
            event = self._queue.popitem(last=False)[1]
            self._sizes[event.kind] -= 1
            size += len(event.body)
            events.append(event)
        return Batch(events)

    def _send(self, batch: list[Event], batch_id: str, stop: threading.Event) -> bool:
        """Retries until a node answers or `stop` is set. Returns whether one answered."""
        outcomes = [event.fields() for event in batch if event.kind == "outcomes"]
        request = {
            "environment": self._environment,
            "batchId": f"{_SENDER}~{batch_id}",
            "evaluations": [event.fields() for event in batch if event.kind != "outcomes"],
            "outcomes": outcomes,
        }

        def body() -> bytes:
            return encode({**request, "sendTime": _stamp(time.time())}).encode()

        def read(response: Response) -> None:
            if not response.ok:
                return self.drop(len(batch), describe_response(response))
            for verdict in response.json()["verdicts"]:
                if verdict["verdict"] in MISTAKES:
                    reason = f"{outcomes[verdict['index']]['metric']!r}: {verdict['detail']}"
                    if verdict.get("stored"):
                        warn(reason)
                    else:
                        self.drop(1, reason)

        for pause in pauses():
            try:
                self._nodes.post(PATH, body, read, REQUEST_SECONDS)
                self._is_flowing = True
                return True
            except Unavailable as error:
                with self._changed:
                    self._is_flowing = False
                    self._changed.notify_all()
                if error.refusal:
                    self.drop(len(batch), str(error))
                    return True
                warn(f"cannot report events ({error}); retrying")
            if stop.wait(pause):
                break
        return False
