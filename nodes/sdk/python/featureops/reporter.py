"""Sends events in batches from a background thread. A batch keeps its id across retries, so it counts once."""

import json
import math
import threading
import time
import uuid
from collections import OrderedDict
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, Literal, get_args

from requests import Response

from .context import EVENT_ID, RECEIPT, encode, key_text, reportable, text, user_of
from .failures import Unavailable, describe_response
from .log import warn
from .nodes import Nodes, pauses
from .process import is_uwsgi_loader
from .repeats import Repeats
from .values import MAX_ID_BYTES

# Reads are "evaluations" if their context matters, and otherwise "counts", with a few "samples" of their contexts.
Kind = Literal["evaluations", "samples", "counts", "outcomes"]
PATH = "/featureops.v1.TrackingService/ReportActivity"
# Starts the id of each batch, so that a server can learn this clock's offset. Forked workers share both.
_SENDER = uuid.uuid4().hex
BATCH_EVENTS = 1_000
BATCH_BYTES = 128_000
# After a gateway has refused a batch's size, batches stay smaller for this long, but not smaller than this.
SMALL_BATCH_SECONDS = 60
MIN_BATCH_BYTES = 8_000
# A batch that may have reached a server is split only once its size has been refused for this long.
HALVING_DELAY_SECONDS = 30
LINGER_SECONDS = 0.25
MAX_SAMPLES = 100
# Pairs of flag and variant. Only an application that makes up flag keys has so many.
MAX_COUNTS = 100_000
# How long an event waits for room in a full queue, while servers answer.
ROOM_SECONDS = 2
# Shared by the nodes, so that a flush of 5 s gets past one that hangs.
REQUEST_SECONDS = 6
MISTAKES = {"UNKNOWN_METRIC", "MISSING_UNIT", "NON_FINITE", "OUT_OF_SCALE", "OVERSIZED", "NO_ROOM", "MISSING_VALUE"}


@lru_cache(maxsize=1_000)
def _stamp(milliseconds: int) -> str:
    second = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(milliseconds // 1_000))
    return f"{second}.{milliseconds % 1_000:03}Z"


def _event_id(value: object) -> str:
    if isinstance(value, str) or type(value) is int or (isinstance(value, float) and value.is_integer()):
        return key_text(value)
    warn(f"{EVENT_ID} is ignored: it must be text or a whole number")
    return ""


def _finite(value: Any) -> float | None:
    """An event's value. One that is not finite is missing, as at a node. Raises an error for what is no number."""
    try:
        number = math.nan if value is None else float(value)
    except OverflowError:
        return None
    return number if math.isfinite(number) else None


def _members(**members: object) -> str:
    """The members of a JSON object, without its braces. An event is encoded once, and a batch only joins texts."""
    return encode(members)[1:-1]


@lru_cache(maxsize=10_000)
def _read(flag: str, variant: str | None, no_exposure: bool, wrong_type: bool = False) -> str:
    mistake = {"wrongType": True} if wrong_type else {}
    return _members(flag=text(flag), variant=variant or "", noExposure=no_exposure, **mistake)


def _with_context(read: str, fields: dict[str, Any], receipt: str | None = None) -> str:
    if RECEIPT in fields:
        fields = {name: value for name, value in fields.items() if name != RECEIPT}
    context = reportable(fields)
    if receipt:
        context = encode(json.loads(context) | {RECEIPT: receipt})
    return f'{read}, "context": {context}'


def _verdicts(response: Response) -> list[dict[str, Any]]:
    verdicts = response.json()["verdicts"]
    if not isinstance(verdicts, list):
        raise TypeError("not the answer to a batch")
    return verdicts


@dataclass(slots=True)
class Event:
    kind: Kind
    # As `_members` writes them.
    body: str
    time: float
    count: int = 1

    def as_json(self) -> str:
        counted = f', "count": {self.count}' if self.kind != "outcomes" else ""
        return f'{{{self.body}{counted}, "eventTime": "{_stamp(int(self.time * 1_000))}"}}'


@dataclass
class Batch:
    events: list[Event]
    id: str = field(default_factory=lambda: uuid.uuid4().hex)
    # An attempt with these events has failed, and may have reached a server all the same.
    may_have_arrived: bool = False
    # When a gateway first refused its size, on the monotonic clock.
    too_large_since: float = math.inf
    # The queue's keys of the events that were split off after such an attempt.
    split_off: list[object] = field(default_factory=list)


class Reporter:
    def __init__(self, nodes: Nodes, environment: str, max_queue: int, timeout: float) -> None:
        self._nodes = nodes
        self._environment = environment
        self._max_queue = max_queue
        self._room_seconds = min(ROOM_SECONDS, timeout)
        self._exiting = False
        self._small_batch_bytes = BATCH_BYTES
        self._small_batches_until = 0.0
        self.reset()

    def reset(self) -> None:
        """Starts empty. A forked child calls this, because its parent sends what was queued."""
        self._nodes.reset()
        self.dropped = self._dropped_at_flush = 0
        self._changed = threading.Condition()
        self._queue: OrderedDict[object, Event] = OrderedDict()
        self._sizes: dict[Kind, int] = dict.fromkeys(get_args(Kind), 0)
        # By user: how many events had been queued with their last exposure. Two generations are kept.
        self._exposed: dict[str, int] = {}
        self._exposed_earlier: dict[str, int] = {}
        self._repeats = Repeats()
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
            value = _finite(value)
        except (TypeError, ValueError):
            return self.drop(1, f"the value of {metric!r} must be a number")

        if not isinstance(unit, str):
            self.drop(1, f"the targeting key of {metric!r} names no user")
        elif not unit:
            self.drop(1, f"the targeting key of {metric!r} is missing or empty")
        elif len(unit.encode()) > MAX_ID_BYTES:
            self.drop(1, f"the targeting key of {metric!r} has more than {MAX_ID_BYTES} bytes")
        else:
            named = {"id": _event_id(fields.pop(EVENT_ID))} if EVENT_ID in fields else {}
            outcome = _members(metric=metric[:1_024], unit=unit, value=value, **named)
            self._add("outcomes", f'{outcome}, "attributes": {reportable(fields)}', time.time())

    def evaluated(self, flag: str, variant: str | None, fields: dict[str, Any], receipt: str, at: float = 0) -> None:
        """A node's answer. `receipt` is empty if no experiment chose it."""
        body = _with_context(_read(flag[:1_024], variant, not receipt), fields, receipt)
        self._add("evaluations", body, at or time.time())

    def exposed(self, flag: str, variant: str | None, fields: dict[str, Any], version: str = "") -> None:
        """An evaluation in this process that an experiment may count.

        `version` is that of the rules, if they gave an exact answer. A repetition then tells a node nothing new.
        """
        flag = flag[:1_024]
        may_repeat = version and "anonymousId" not in fields
        # `repr` is quicker than JSON, and also tells 1 from True.
        if may_repeat and self._repeats.is_repeated(hash((version, flag, variant, repr(fields)))):
            return self._add("counts", _read(flag, variant, True), time.time())
        self._add("evaluations", _with_context(_read(flag, variant, False), fields), time.time())
        if len(self._exposed) > self._max_queue:
            self._exposed_earlier, self._exposed = self._exposed, {}
        self._exposed[user_of(fields) or ""] = self._added

    def publish(self, visitor: str, timeout: float) -> None:
        """Waits for a visitor's queued exposures. A node must have them to keep the variant at the sign-in."""
        with self._changed:
            if not self._is_flowing:
                return
            if max(self._exposed.pop(visitor, 0), self._exposed_earlier.pop(visitor, 0)) > self._finished:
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
            self._add("samples", _with_context(_read(flag[:1_024], variant, not is_split), fields), time.time())
        else:
            self._add("counts", _read(flag[:1_024], variant, True, wrong_type), time.time())

    def may_track(self, timeout: float) -> bool:
        """Whether a server accepts an empty batch."""
        body = encode({"environment": self._environment, "batchId": uuid.uuid4().hex}).encode()

        def is_accepted(response: Response) -> bool:
            return response.ok and not _verdicts(response)

        try:
            return self._nodes.post(PATH, lambda: body, is_accepted, timeout)[0]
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
            self._sizes = dict.fromkeys(self._sizes, 0)
            if self._stop:
                self._stop.set()
            self._finished, self._stop, self._exiting = self._added, None, exiting
            self._changed.notify_all()

    def _add(self, kind: Kind, body: str, at: float) -> None:
        """Each kind has its own limit, so that none displaces another. A loop that outruns the sender waits for it."""
        key = object() if kind == "outcomes" else body
        limit = MAX_COUNTS if kind in ("samples", "counts") else self._max_queue
        with self._changed:
            if self._sizes[kind] >= limit and self._is_flowing and key not in self._queue:
                self._wait_for_room(kind, key, limit)
            if queued := self._queue.get(key):
                queued.count += 1
                queued.time = min(queued.time, at)
            elif self._exiting:
                self.drop(1, "the process is exiting")
            elif self._sizes[kind] >= limit:
                self.drop(1, "the queue is full; check that the server is reachable, or raise max_queue")
            else:
                self._queue[key] = Event(kind, body, at)
                self._sizes[kind] += 1
                self._added += 1
                if self._stop is None:
                    self._start()
                if len(self._queue) in (1, BATCH_EVENTS):
                    self._changed.notify_all()

    def _wait_for_room(self, kind: Kind, key: object, limit: int) -> None:
        def is_over() -> bool:
            return self._sizes[kind] < limit or key in self._queue or not self._is_flowing

        self._hurry()
        if not self._changed.wait_for(is_over, self._room_seconds):
            self._is_flowing = False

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
            self._is_cut_off = self._is_cut_off or not self._send(batch, once)
            if self._is_cut_off:
                self.drop(len(batch.events), "no node answered while uWSGI loaded the application")
            self._finished += len(batch.events)

    def drop(self, events: int, reason: str) -> None:
        with self._changed:
            self.dropped += events
            # An exposure may be among them.
            self._repeats.clear()
        warn(f"dropped events: {reason}")

    def _run(self, stop: threading.Event, changed: threading.Condition) -> None:
        while batch := self._next_batch(stop, changed):
            self._send(batch, stop)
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
        limit = self._small_batch_bytes if time.monotonic() < self._small_batches_until else BATCH_BYTES
        while self._queue and len(events) < BATCH_EVENTS and size < limit:
            event = self._queue.popitem(last=False)[1]
            self._sizes[event.kind] -= 1
            size += len(event.body)
            events.append(event)
        return Batch(events)

    def _halve(self, batch: Batch) -> bool:
        """Puts the later half of a batch back at the front of the queue. Returns whether it did."""
        now, half = time.monotonic(), len(batch.events) // 2
        batch.too_large_since = min(batch.too_large_since, now)
        must_wait = batch.may_have_arrived and now < batch.too_large_since + HALVING_DELAY_SECONDS
        with self._changed:
            if half == 0 or must_wait or batch is not self._sending:
                return False
            for event in reversed(batch.events[half:]):
                key = object()
                if batch.may_have_arrived or batch.split_off:
                    batch.split_off.append(key)
                self._queue[key] = event
                self._queue.move_to_end(key, last=False)
                self._sizes[event.kind] += 1
            batch.events = batch.events[:half]
            batch.may_have_arrived = False
            self._small_batch_bytes = max(sum(len(event.body) for event in batch.events), MIN_BATCH_BYTES)
            self._small_batches_until = now + SMALL_BATCH_SECONDS
        return True

    def _discard_split_off(self, batch: Batch) -> None:
        """A server has the whole batch, so its other parts would count twice."""
        with self._changed:
            for key in batch.split_off:
                if event := self._queue.pop(key, None):
                    self._sizes[event.kind] -= 1
                    self._finished += 1

    def _send(self, batch: Batch, stop: threading.Event) -> bool:
        """Retries until a node answers or `stop` is set. Returns whether one answered."""
        waits = pauses()
        while True:
            try:
                self._post(batch)
                self._is_flowing = True
                return True
            except Unavailable as error:
                if not error.turned_away:
                    batch.may_have_arrived = True
                if error.too_large and self._halve(batch):
                    warn(f"sending events in smaller batches ({error})")
                    continue
                with self._changed:
                    self._is_flowing = False
                    self._changed.notify_all()
                if error.refusal:
                    self.drop(len(batch.events), str(error))
                    return True
                warn(f"cannot report events ({error}); retrying")
            if stop.wait(next(waits)):
                return False

    def _post(self, batch: Batch) -> None:
        events = batch.events
        outcomes = [event.as_json() for event in events if event.kind == "outcomes"]
        evaluations = [event.as_json() for event in events if event.kind != "outcomes"]
        lists = f'"evaluations": [{",".join(evaluations)}], "outcomes": [{",".join(outcomes)}]'

        def body() -> bytes:
            now = _stamp(int(time.time() * 1_000))
            head = _members(environment=self._environment, batchId=f"{_SENDER}~{batch.id}", sendTime=now)
            return f"{{{head}, {lists}}}".encode()

        is_first_attempt = not batch.may_have_arrived

        def note_failure() -> None:
            nonlocal is_first_attempt
            is_first_attempt = False

        def read(response: Response) -> None:
            # Only a server's own error gets this far.
            if not response.ok:
                return self.drop(len(events), describe_response(response))
            for verdict in _verdicts(response):
                if verdict["verdict"] in MISTAKES:
                    reason = f"{json.loads(outcomes[verdict['index']])['metric']!r}: {verdict['detail']}"
                    if verdict.get("stored"):
                        warn(reason)
                    else:
                        self.drop(1, reason)
            # Only the whole batch can have brought this id to a server.
            if batch.split_off and is_first_attempt and response.json().get("duplicate"):
                self._discard_split_off(batch)

        self._nodes.post(PATH, body, read, REQUEST_SECONDS, on_failure=note_failure)
