"""Evaluates each flag on a node through OFREP, and from the last known values while none answers."""

import json
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Literal
from urllib.parse import quote

from openfeature.exception import ErrorCode, FlagNotFoundError, GeneralError, OpenFeatureError, TypeMismatchError
from openfeature.flag_evaluation import FlagResolutionDetails, Reason
from requests import Response

from .context import RECEIPT, encode, text
from .last_known import LastKnown
from .nodes import Nodes, Unavailable, pauses
from .process import is_uwsgi_loader
from .reporter import Reporter
from .status import Status

Kind = Literal["boolean", "string", "integer", "float", "object"]
TYPES: dict[Kind, tuple[type, ...]] = {
    "boolean": (bool,),
    "string": (str,),
    "integer": (int,),
    "float": (float,),
    "object": (dict, list),
}
# Answers while no node does, for a context without a last known value.
Approximate = Callable[[], dict[str, Any] | None]
PATH = "/ofrep/v1/evaluate/flags/"
# A node that dies loses the exposures in its queue. Those of its last seconds are reported again.
REPLAY_SECONDS = 10
REPLAY_MAX = 5_000
# While nodes hang, the probe waits for them, and so does one evaluation this often: a serverless process may be frozen
# before any probe ends.
ATTEMPT_SECONDS = 10
# No flag has such a key. As a path it would reach another endpoint or none, which would look like an outage.
UNROUTABLE_KEYS = ("", ".", "..")
MAX_KEY_LENGTH = 1_024


def _read(response: Response) -> tuple[dict[str, Any], bytes]:
    answer = json.loads(response.content)
    if not isinstance(answer, dict) or ("reason" if response.ok else "errorDetails") not in answer:
        raise ValueError("not an OFREP answer")
    return answer, response.content


def details_of(kind: Kind, default: object, answer: Mapping[str, Any]) -> FlagResolutionDetails[Any]:
    if "errorDetails" in answer:
        code = ErrorCode.__members__.get(answer.get("errorCode", ""), ErrorCode.GENERAL)
        raise OpenFeatureError(code, answer["errorDetails"])
    value = answer.get("value", default)
    # JSON does not tell 1 from 1.0.
    if kind == "float" and type(value) is int:
        value = float(value)
    elif kind == "integer" and type(value) is float and value.is_integer():
        value = int(value)
    if "value" in answer and type(value) not in TYPES[kind]:
        raise TypeMismatchError(f"expected {kind}, but the flag's value is {type(value).__name__}")
    reason = Reason.__members__.get(answer["reason"], Reason.UNKNOWN)
    return FlagResolutionDetails(
        value, reason=reason, variant=answer.get("variant"), flag_metadata=answer.get("metadata", {})
    )


class Remote:
    def __init__(self, nodes: Nodes, status: Status, reporter: Reporter, timeout: float, cache_bytes: int) -> None:
        self._nodes, self._status, self._reporter, self._timeout = nodes, status, reporter, timeout
        self._last_known = LastKnown(cache_bytes)
        self._exposures: deque[tuple[float, str, str, dict[str, Any], str]] = deque(maxlen=REPLAY_MAX)
        self._outage: Unavailable | None = None
        self._next_attempt = 0.0
        self._lock = threading.Lock()
        self._stop_probe: threading.Event | None = None

    def after_fork(self) -> None:
        self._nodes.reset()
        self._last_known.after_fork()
        self._exposures.clear()
        self._lock, self._stop_probe = threading.Lock(), None
        if self._outage:
            self._failed(self._outage)

    def after_patch(self) -> None:
        self._nodes.reset()
        if self._stop_probe:
            self._stop_probe.set()
        self._lock, self._stop_probe = threading.Lock(), None
        if self._outage:
            self._failed(self._outage)

    def stop(self) -> None:
        with self._lock:
            if self._stop_probe:
                self._stop_probe.set()
            self._outage = self._stop_probe = None

    def client_flags(self, fields: dict[str, Any]) -> list[dict[str, Any]] | None:
        """The flags that are marked for clients. None while no node answers."""
        if self._outage and self._outage.busy:
            return None
        body, headers = (
            encode({"context": fields}).encode(),
            {"flagd-selector": self._nodes.selector("audience=clients")},
        )
        try:
            flags: list[dict[str, Any]] | None = self._nodes.post(
                PATH,
                lambda: body,
                lambda response: response.json().get("flags"),
                self._timeout,
                headers,
                repeatable=True,
            )
        except Unavailable as error:
            self._failed(error)
            return None
        return flags

    def resolve(
        self, kind: Kind, flag: str, default: object, fields: dict[str, Any], deadline: float, approximate: Approximate
    ) -> FlagResolutionDetails[Any]:
        flag = text(flag)
        if flag in UNROUTABLE_KEYS or len(flag) > MAX_KEY_LENGTH:
            raise FlagNotFoundError(f"flag {flag[:100]!r} does not exist")
        body, path = encode({"context": fields}).encode(), PATH + quote(flag, safe="")
        recall = partial(self._recall, kind, flag, default, fields, body, approximate)
        if (outage := self._outage) and outage.busy and time.monotonic() < self._next_attempt:
            return recall(outage)
        self._next_attempt = time.monotonic() + self._timeout + ATTEMPT_SECONDS
        started, remaining = time.time(), deadline - time.monotonic()
        if remaining <= 0:
            return recall(Unavailable("too many evaluations are waiting"))
        try:
            answer, content = self._nodes.post(
                path, lambda: body, _read, remaining, on_failure=self._replay, repeatable=True
            )
        except Unavailable as error:
            self._failed(error)
            return recall(error)
        self._succeeded()
        self._last_known.put(flag, body, answer, content)
        details = details_of(kind, default, answer)
        if receipt := details.flag_metadata.get(RECEIPT):
            self._exposures.append((started, flag, answer["variant"], fields, str(receipt)))
        return details

    def _recall(
        self,
        kind: Kind,
        flag: str,
        default: object,
        fields: dict[str, Any],
        body: bytes,
        approximate: Approximate,
        outage: Unavailable,
    ) -> FlagResolutionDetails[Any]:
        content = self._last_known.get(flag, body)
        answer = json.loads(content) if content else approximate()
        if answer is None:
            raise GeneralError(f"no node answers, and this context has no last known value ({outage})")
        details = details_of(kind, default, answer)
        details.reason = Reason.STALE
        receipt = str(details.flag_metadata.get(RECEIPT, "")) if content else None
        self._reporter.evaluated(flag, details.variant, fields, receipt=receipt)
        return details

    def _replay(self) -> None:
        exposures = []
        with suppress(IndexError):
            while True:
                exposures.append(self._exposures.popleft())
        for at, flag, variant, fields, receipt in exposures:
            if at >= exposures[-1][0] - REPLAY_SECONDS:
                self._reporter.evaluated(flag, variant, fields, receipt=receipt, at=at)

    def _succeeded(self) -> None:
        if self._outage:
            self.stop()
        self._status.succeeded()

    def _failed(self, error: Unavailable) -> None:
        self._status.failed(error)
        with self._lock:
            self._outage = error
            if self._stop_probe is None and not is_uwsgi_loader():
                self._stop_probe = threading.Event()
                threading.Thread(target=self._probe, args=[self._stop_probe], name="featureops", daemon=True).start()

    def _probe(self, stop: threading.Event) -> None:
        """A node checks the token and then rejects this body, so the probe records no usage and no exposure."""
        for pause in pauses():
            if stop.wait(pause):
                return
            try:
                self._nodes.post(f"{PATH}probe", lambda: b"[]", _read, self._timeout)
            except Unavailable as error:
                if not stop.is_set():
                    self._failed(error)
            else:
                self._succeeded()
