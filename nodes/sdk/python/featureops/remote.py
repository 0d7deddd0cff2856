"""Evaluates each flag on a node through OFREP, and from the last known values or rules while none answers."""

import json
import math
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, TypeVar
from urllib.parse import quote

from openfeature.exception import FlagNotFoundError, GeneralError
from openfeature.flag_evaluation import Reason
from requests import Response

from .answers import FEATURE_STORE, UNAVAILABLE, Read, is_unchecked
from .assignments import RECOVERY_SECONDS, Assignments
from .context import RECEIPT, encode
from .failures import Unavailable
from .freshness import Stamp
from .last_known import Known, LastKnown, is_for_everyone
from .nodes import Nodes, pauses
from .process import is_uwsgi_loader
from .reporter import Reporter
from .rules import IS_ASSIGNMENT
from .status import Status
from .usage import Details, Usage

if TYPE_CHECKING:
    from .snapshot import Snapshot

T = TypeVar("T")
PATH = "/ofrep/v1/evaluate/flags/"
# A node that dies loses the exposures in its queue. Those of its last seconds are reported again.
REPLAY_SECONDS = 10
REPLAY_MAX = 5_000
# While nodes hang, only the probe waits for them. If no probe ends for this long, one evaluation does, because a
# serverless process may be frozen during each.
ATTEMPT_SECONDS = 10
# The longest pause between two probes.
PROBE_SECONDS = 1
# How long an in-process provider reuses a node's answer while the rules stay the same.
REUSE_SECONDS = 60
# No flag has such a key. As a path it would reach another endpoint or none, which would look like an outage.
UNROUTABLE_KEYS = ("", ".", "..")
MAX_KEY_LENGTH = 1_024


def _read(response: Response) -> tuple[dict[str, Any], bytes]:
    answer = json.loads(response.content)
    if not isinstance(answer, dict) or ("reason" if response.ok else "errorDetails") not in answer:
        raise ValueError("not an OFREP answer")
    return answer, response.content


def _read_all(response: Response) -> list[dict[str, Any]] | None:
    """None if the server rejects the request."""
    if not response.ok:
        return None
    flags: list[dict[str, Any]] = response.json()["flags"]
    if not isinstance(flags, list) or not all("key" in answer for answer in flags):
        raise ValueError("not an OFREP answer")
    return flags


class Remote:
    """`rules` gives those that the provider holds. `on_answer` gets the address of each server that evaluated a flag."""

    def __init__(
        self,
        nodes: Nodes,
        status: Status,
        reporter: Reporter,
        timeout: float,
        cache_bytes: int,
        rules: "Callable[[], Snapshot | None]",
        on_answer: Callable[[str], None] | None,
    ) -> None:
        self._rules = rules
        self._nodes, self._status, self._reporter, self._timeout = nodes, status, reporter, timeout
        self._usage, self._last_known, self._on_answer = Usage(reporter), LastKnown(cache_bytes), on_answer
        self._exposures: deque[tuple[float, str, str, dict[str, Any], str]] = deque(maxlen=REPLAY_MAX)
        self.assignments = Assignments()
        self._outage: Unavailable | None = None
        # The time of the last word from a current server.
        self._heard = -math.inf
        self._next_attempt = 0.0
        self._recovered_at = 0.0
        self._lock = threading.Lock()
        self._stop_probe: threading.Event | None = None

    def after_fork(self) -> None:
        self._nodes.reset()
        self._last_known.after_fork()
        self._exposures.clear()
        self._lock, self._stop_probe = threading.Lock(), None
        if self._outage:
            self.failed(self._outage)

    def after_patch(self) -> None:
        self._nodes.reset()
        if self._stop_probe:
            self._stop_probe.set()
        self._lock, self._stop_probe = threading.Lock(), None
        if self._outage:
            self.failed(self._outage)

    def stop(self) -> None:
        with self._lock:
            if self._stop_probe:
                self._stop_probe.set()
            self._outage = self._stop_probe = None
            self._status.forget("evaluations")

    def check(self, timeout: float) -> Stamp:
        """Raises `Unavailable` unless a server accepts the token and the environment."""
        return self._nodes.check(timeout, self._replay)

    def answered(self, stamp: Stamp) -> None:
        if stamp.is_current:
            self._heard = stamp.seen
            if self._outage:
                self.stop()
            self._status.succeeded("evaluations")
        elif stamp.url == self._nodes.current:
            self.failed(Unavailable.behind(stamp.url))

    def failed(self, error: Unavailable) -> None:
        """Reports the outage, and probes until it is over."""
        self._status.failed("evaluations", error, has_values=bool(self._rules()) or not self._last_known.is_empty)
        self._begin_outage(error)

    def stream_hung(self, error: Unavailable) -> None:
        """Spares the next read the wait that the stream of rules has had."""
        if not self._outage:
            self._postpone_attempt()
            self._begin_outage(error)

    def _postpone_attempt(self) -> None:
        self._next_attempt = time.monotonic() + self._timeout + ATTEMPT_SECONDS

    def _begin_outage(self, error: Unavailable) -> None:
        self._begin_recovery()
        with self._lock:
            self._outage = error
            if self._stop_probe is None and not is_uwsgi_loader():
                self._stop_probe = threading.Event()
                threading.Thread(target=self._probe, args=[self._stop_probe], name="featureops", daemon=True).start()

    def client_flags(self, fields: dict[str, Any]) -> list[dict[str, Any]] | None:
        """The flags that are marked for clients. None while no node answers."""
        answered = self._ask_all(fields, {"flagd-selector": self._nodes.selector("audience=clients")})
        return answered and answered[0]

    def all_flags(self, fields: dict[str, Any]) -> dict[str, dict[str, Any]] | None:
        """By key. None while no node answers, and if the provider's rules are newer than the server that does."""
        if not (answered := self._ask_all(fields, {})):
            return None
        flags, stamp = answered
        held = self._rules()
        is_unknown_environment = self._outage and self._outage.refusal == 400
        if is_unknown_environment or (held and not stamp.may_replace(held.stamp)):
            return None
        return {answer["key"]: answer for answer in flags}

    def _ask_all(self, fields: dict[str, Any], headers: dict[str, str]) -> tuple[list[dict[str, Any]], Stamp] | None:
        """A server enrolls nobody for such a request."""
        if self._outage and self._outage.busy:
            return None
        try:
            flags, stamp = self._ask(PATH, fields, _read_all, self._timeout, headers | {"featureops-type": "any"})
        except Unavailable:
            return None
        self._evaluated(stamp, is_found=bool(flags))
        return None if flags is None else (flags, stamp)

    def peek(self, read: Read, held: "Snapshot") -> dict[str, Any] | None:
        """What a read would get in an outage. Unlike a read, it is neither reported nor remembered."""
        known = self._last_known.get(read)
        if known and (known.stamp.position >= held.stamp.position or not held.answer(read.flag, read.fields)):
            return known.answer(self._silence(held))
        return self._from_rules(read, held, is_served=False)

    def client_flags_from(self, held: "Snapshot", fields: dict[str, Any]) -> list[dict[str, Any]] | None:
        """The same from the rules, as a relay without a node answers. None if the rules do not name these flags."""
        if held.rules.client_flags is None:
            return None
        flags = []
        for key in held.rules.client_flags:
            if answer := self._from_rules(Read("object", key, None, fields), held):
                # This mark makes the page report an exposure when it reads the flag.
                may_expose = answer.pop(IS_ASSIGNMENT, False) or held.rules.may_expose(key, answer.get("reason", ""))
                if may_expose and not is_unchecked(answer):
                    answer["metadata"]["featureopsExperiment"] = True
                flags.append(answer | held.rules.expiry(key) | {"key": key, "reason": "STALE"})
        return flags

    def reuse(self, read: Read, held: "Snapshot") -> Details | None:
        """A recent answer that a current node gave under these same rules."""
        known = self._last_known.get(read, shared=False)
        if not known or not known.may_reuse or known.digest != held.version:
            return None
        if held.rules.is_expired(read.flag, held.age):
            return None
        stamp = known.stamp
        if not stamp.is_current or stamp.position < held.since or time.monotonic() - stamp.seen > REUSE_SECONDS:
            return None
        return self._usage.from_memory(read, known.answer(self._silence(held)), held.rules)

    def newer_than(self, flag: str, held: "Snapshot") -> dict[str, Any] | None:
        """A node's answer for every context, such as a trip, that has not arrived in these rules yet."""
        known = self._last_known.for_everyone(flag)
        if not known or known.stamp.position < held.stamp.position:
            return None
        if held.stamp.seen > known.stamp.seen and held.stamp.may_replace(known.stamp):
            return None
        # Other answers that everyone shares have the same value, but perhaps another reason.
        if not is_for_everyone(json.loads(known.content)):
            return None
        return known.answer(self._silence(held))

    def resolve(self, read: Read, deadline: float) -> Details:
        """It looks at the rules again after the request, because a trip may have arrived while that waited."""
        rules = self._rules
        held = rules()
        if read.flag in UNROUTABLE_KEYS or len(read.flag) > MAX_KEY_LENGTH:
            raise FlagNotFoundError(f"flag {read.flag[:100]!r} does not exist")
        if (outage := self._outage) and outage.busy and time.monotonic() < self._next_attempt:
            return self._recall(read, held, outage)
        # Until an outage is over, a node may not have learned the variants that were served here.
        if outage and held and self.assignments.visit(read, held.rules):
            with suppress(GeneralError):
                return self._recall(read, held, outage)
        if not outage and "anonymousId" in read.fields:
            self._reporter.publish(str(read.fields["anonymousId"]), self._timeout / 5)
        self._postpone_attempt()
        started, remaining = time.time(), deadline - time.monotonic()
        if remaining <= 0:
            return self._recall(read, held, Unavailable("too many evaluations are waiting"))
        headers: dict[str, str] = {"featureops-type": "number" if read.kind == "float" else read.kind}
        path = PATH + quote(read.flag, safe="")
        try:
            (answer, content), stamp = self._ask(path, read.fields, _read, remaining, headers)
        except Unavailable as error:
            return self._recall(read, rules(), error)
        self._evaluated(stamp, is_found="reason" in answer)
        if details := self._remembered(read, rules(), lambda own: not stamp.may_replace(own)):
            return details
        latest = rules()
        has_newer_rules = latest is not None and latest is not held and latest.since > stamp.position
        if latest and has_newer_rules and (newer := latest.answer(read.flag, read.fields)):
            return self._usage.from_rules(read, newer, latest.rules)
        if is_unchecked(answer) and not is_for_everyone(answer):
            if earlier := self._checked_answer(read, answer, latest):
                return earlier
        elif kept := self._keep_assignment(read, answer, latest):
            return kept
        # That error is about this call, and says nothing about the flag's value.
        elif answer.get("errorCode") != "TYPE_MISMATCH":
            may_reuse = FEATURE_STORE not in answer.get("metadata", {})
            self._last_known.put(read, answer, Known(content, stamp, held.version if held else "", may_reuse))
        details = read.details(answer)
        if receipt := details.flag_metadata.get(RECEIPT):
            self._exposures.append((started, read.flag, answer["variant"], read.fields, str(receipt)))
        return details

    def _checked_answer(self, read: Read, unchecked: dict[str, Any], held: "Snapshot | None") -> Details | None:
        """An earlier answer under the same rules, so that an enrolled user keeps their variant while Redis fails."""
        known = self._last_known.get(read, shared=False)
        # With a receipt, the server has counted the variant that it gave.
        if not held or not known or known.digest != held.version or RECEIPT in unchecked["metadata"]:
            return None
        return _stale(self._usage.from_memory(read, known.answer(self._silence(held)), held.rules))

    def _keep_assignment(self, read: Read, answer: dict[str, Any], held: "Snapshot | None") -> Details | None:
        """Notes a server's assignment, or replaces one that moves a visitor whom it may not have heard of."""
        if RECEIPT in answer.get("metadata", {}):
            kept = self._keep_visit(read, answer, held) if held and self._moves_visitor(read, answer, held) else None
            if not kept:
                self.assignments.note_from_node(read, answer["variant"], held.rules if held else None)
            return kept

        # A relay without a node answers as the rules do, and gives no receipt.
        if held and answer.get("reason") == "STALE":
            guess = held.answer(read.flag, read.fields, approximate=True) or {}
            if guess.get(IS_ASSIGNMENT) and guess["variant"] == answer.get("variant"):
                self._begin_recovery()
                return self._keep_visit(read, answer, held)
        return None

    def _moves_visitor(self, read: Read, answer: dict[str, Any], held: "Snapshot") -> bool:
        visit = self.assignments.visit(read, held.rules)
        if not visit or visit.variant == answer["variant"] or RECEIPT in read.fields:
            return False
        return time.monotonic() < max(self._recovered_at, visit.in_transit_until)

    def _keep_visit(self, read: Read, answer: dict[str, Any], held: "Snapshot") -> Details | None:
        """The variant that the user had here, if it is another one than the server's."""
        kept = self._from_rules(read, held)
        if kept and kept.get(IS_ASSIGNMENT) and kept["variant"] != answer["variant"]:
            return _stale(self._usage.from_rules(read, kept, held.rules))
        return None

    def _from_rules(self, read: Read, held: "Snapshot", *, is_served: bool = True) -> dict[str, Any] | None:
        """The best answer without a node."""
        exact = held.answer(read.flag, read.fields)
        answer = exact or held.answer(read.flag, read.fields, approximate=True)
        if answer and not exact and held.lacks_store_attributes(read.flag, read.fields):
            return self._without_store(read, answer, held)
        return answer and self.assignments.keep(read, answer, held.rules, is_guess=not exact, is_served=is_served)

    def _without_store(self, read: Read, guess: dict[str, Any], held: "Snapshot") -> dict[str, Any] | None:
        """A rule could not be checked, so only a user whom a node has enrolled gets the experiment's variant."""
        if guess.get(IS_ASSIGNMENT) and (variant := self.assignments.from_node(read, held.rules)):
            return held.rules.assigned(read.flag, variant)
        answer = held.answer_without_store(read.flag, read.fields)
        if answer:
            answer["metadata"][FEATURE_STORE] = UNAVAILABLE
        return answer

    def _begin_recovery(self) -> None:
        self._recovered_at = time.monotonic() + RECOVERY_SECONDS

    def _ask(
        self, path: str, fields: dict[str, Any], read: Callable[[Response], T], timeout: float, headers: dict[str, str]
    ) -> tuple[T, Stamp]:
        """While every server is stale, only the probe looks for a current one."""
        body, settle = encode({"context": fields}).encode(), bool(self._outage and self._outage.stale)
        try:
            return self._nodes.post(
                path, lambda: body, read, timeout, headers, self._replay, repeatable=True, accept_stale=settle
            )
        except Unavailable as error:
            self.failed(error)
            raise

    def _evaluated(self, stamp: Stamp, *, is_found: bool) -> None:
        # A node also says that a flag is missing if the whole environment is.
        if is_found or not (self._outage and self._outage.refusal == 400):
            self.answered(stamp)
            if self._on_answer:
                self._on_answer(stamp.url)

    def _recall(self, read: Read, held: "Snapshot | None", outage: Unavailable) -> Details:
        if details := self._remembered(read, held, lambda _stamp: True):
            return details
        if held and (answer := self._from_rules(read, held)):
            return _stale(self._usage.from_rules(read, answer, held.rules))
        raise GeneralError(f"no node answers, and this context has no last known value ({outage})")

    def _remembered(self, read: Read, held: "Snapshot | None", is_usable: Callable[[Stamp], bool]) -> Details | None:
        """The last known answer or that of the rules, whichever is newer."""
        known = self._last_known.get(read)
        if known and not is_usable(known.stamp):
            known = None
        is_newer = held and is_usable(held.stamp) and not (known and known.stamp.position >= held.stamp.position)
        if held and is_newer and (answer := held.answer(read.flag, read.fields)):
            answer = self.assignments.keep(read, answer, held.rules, is_guess=False)
            return _stale(self._usage.from_rules(read, answer, held.rules))
        if known:
            return _stale(self._usage.from_memory(read, known.answer(self._silence(held)), held and held.rules))
        return None

    def _silence(self, held: "Snapshot | None") -> float:
        return min(time.monotonic() - self._heard, held.age if held else math.inf)

    def _replay(self) -> None:
        self._begin_recovery()
        exposures = []
        with suppress(IndexError):
            while True:
                exposures.append(self._exposures.popleft())
        for at, flag, variant, fields, receipt in exposures:
            if at >= exposures[-1][0] - REPLAY_SECONDS:
                self._reporter.evaluated(flag, variant, fields, receipt=receipt, at=at)

    def _probe(self, stop: threading.Event) -> None:
        for pause in pauses(longest=PROBE_SECONDS):
            if stop.wait(pause):
                return
            frozen_after = time.monotonic() + self._timeout + 1
            try:
                stamp = self.check(self._timeout)
            except Unavailable as error:
                if time.monotonic() < frozen_after:
                    self._postpone_attempt()
                if not stop.is_set():
                    self.failed(error)
            else:
                if not stop.is_set():
                    self.answered(stamp)


def _stale(details: Details) -> Details:
    details.reason = Reason.STALE
    return details
