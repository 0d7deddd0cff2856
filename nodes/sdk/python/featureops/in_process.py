"""Evaluates with flagd's own evaluator, on rules that follow a node's sync stream.

The stream is read over HTTP: flagd's gRPC client sends no token, knows one address, and does not survive a fork.
"""

import json
import struct
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from openfeature.contrib.tools.flagd.core import FlagdCore
from openfeature.evaluation_context import EvaluationContext
from openfeature.exception import OpenFeatureError, ProviderNotReadyError
from openfeature.flag_evaluation import FlagResolutionDetails
from requests import Response

from .nodes import FAILURES, Nodes, Unavailable, pauses
from .process import is_uwsgi_loader
from .remote import Kind
from .status import Status

PATH = "/flagd.sync.v1.FlagSyncService/SyncFlags"
# The stream has no heartbeat. The node ends it after this time, and one that does not has stopped responding.
STREAM_SECONDS = 30
HEADERS = {"content-type": "application/connect+json", "connect-timeout-ms": str(STREAM_SECONDS * 1_000)}
# A Connect message starts with its flags and its length.
PREFIX = struct.Struct(">BI")
MESSAGE = b'{"providerId":"featureops-sdk"}'
REQUEST = PREFIX.pack(0, len(MESSAGE)) + MESSAGE
MAX_MESSAGE_BYTES = 256 << 20
# A worker that starts its stream on first use has rules as old as its fork. It waits this long for the current ones.
CATCH_UP_SECONDS = 1


def _messages(response: Response) -> Iterator[dict[str, Any]]:
    """The stream's messages. The last one has the `error` that ended it."""
    response.raise_for_status()
    buffer = bytearray()
    for chunk in response.iter_content(None):
        buffer += chunk
        while len(buffer) >= PREFIX.size:
            end = PREFIX.size + PREFIX.unpack_from(buffer)[1]
            if end > MAX_MESSAGE_BYTES:
                raise ValueError("not a sync message")
            if end > len(buffer):
                break
            yield json.loads(buffer[PREFIX.size : end])
            del buffer[:end]


class InProcess:
    def __init__(self, nodes: Nodes, status: Status, timeout: float) -> None:
        self._nodes, self._status, self._timeout = nodes, status, timeout
        self._core = FlagdCore()
        self._rules = ""
        self._incomplete: set[str] = set()
        self._context: dict[str, Any] = {}
        self._problem = "the provider is not initialized"
        self._loaded = threading.Event()
        self._catch_up_until = 0.0
        self._stop: threading.Event | None = None

    @property
    def has_rules(self) -> bool:
        return bool(self._rules)

    def needs_node(self, flag: str) -> bool:
        """Whether the flag's rules lack something that only a node has, such as a segment's list."""
        return flag in self._incomplete

    def start(self) -> None:
        if self._stop is None:
            self._loaded, self._stop = threading.Event(), threading.Event()
            if is_uwsgi_loader():
                self._run(self._stop, follow=False)
            else:
                threading.Thread(target=self._run, args=[self._stop], name="featureops", daemon=True).start()

    def wait(self) -> None:
        if not self._loaded.wait(0 if is_uwsgi_loader() else self._timeout):
            self._status.failed(Unavailable(self._problem), has_values=False)
            raise ProviderNotReadyError(f"cannot load the flags ({self._problem}); retrying")

    def stop(self) -> None:
        if self._stop:
            self._stop.set()
        self._stop = None

    def after_fork(self) -> None:
        self._nodes.reset()
        # Another thread may have held the evaluator's lock.
        self._core = FlagdCore()
        self._core.set_flags(self._rules or "{}")
        if self._stop:
            self.restart()

    def after_patch(self) -> None:
        self._nodes.reset()
        if self._stop:
            self._stop.set()
            self.restart()

    def restart(self) -> None:
        self._stop, self._catch_up_until = None, time.monotonic() + min(CATCH_UP_SECONDS, self._timeout)
        self.start()

    def catch_up(self) -> None:
        if (remaining := self._catch_up_until - time.monotonic()) > 0:
            self._loaded.wait(remaining)

    def resolve(self, kind: Kind, flag: str, default: object, fields: dict[str, Any]) -> FlagResolutionDetails[Any]:
        if not self.has_rules:
            raise ProviderNotReadyError(f"the flags are not loaded yet ({self._problem})")
        fields = fields | self._context
        context = EvaluationContext(fields.get("targetingKey"), fields)
        details: FlagResolutionDetails[Any] = getattr(self._core, f"resolve_{kind}_value")(flag, default, context)
        return details

    def _run(self, stop: threading.Event, *, follow: bool = True) -> None:
        waits = pauses()
        while not stop.is_set():
            try:
                # The first message must come within `timeout`, but later ones need not, so they take another request.
                self._nodes.post(PATH, lambda: REQUEST, self._load, self._timeout, HEADERS)
            except Unavailable as error:
                self._problem = str(error)
                if not stop.is_set():
                    self._status.failed(error, has_values=self.has_rules)
            else:
                if stop.is_set():
                    return
                self._status.succeeded()
                self._loaded.set()
                if follow:
                    self._follow(stop)
                waits = pauses(first=1)
            if not follow:
                return
            stop.wait(next(waits))

    def _load(self, response: Response) -> None:
        self._apply(next(_messages(response), {}))

    def _follow(self, stop: threading.Event) -> None:
        """Applies changes until the stream ends."""
        url, timeout = self._nodes.current + PATH, STREAM_SECONDS + self._timeout
        with suppress(*FAILURES), self._nodes.send(url, REQUEST, timeout, HEADERS) as response:
            for message in _messages(response):
                if stop.is_set():
                    return
                self._apply(message)

    def _apply(self, message: dict[str, Any]) -> None:
        rules, self._context = message["flagConfiguration"], message.get("syncContext") or {}
        if rules != self._rules:
            flags = json.loads(rules).get("flags", {})
            self._incomplete = {key for key, own in flags.items() if own.get("metadata", {}).get("featureopsIncomplete")}
            try:
                changed = self._core.set_flags_and_get_changed_keys(rules)
            except OpenFeatureError as error:
                raise ValueError(error) from error
            had_rules, self._rules = self.has_rules, rules
            if had_rules and changed:
                self._status.flags_changed(changed)
