"""Keeps the rules for in-process evaluation current, by following a node's sync stream.

The stream is read over HTTP: flagd's gRPC client sends no token, knows one address, and does not survive a fork.
"""

import json
import struct
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from openfeature.exception import ProviderNotReadyError
from requests import Response

from .nodes import FAILURES, Nodes, Unavailable, pauses
from .process import is_uwsgi_loader
from .rules import Rules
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
        self._rules: Rules | None = None
        self._context: dict[str, Any] = {}
        self._problem = "the provider is not initialized"
        self._loaded = threading.Event()
        self._catch_up_until = 0.0
        self._stop: threading.Event | None = None

    @property
    def has_rules(self) -> bool:
        return self._rules is not None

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

    def answer(self, flag: str, fields: dict[str, Any], *, approximate: bool = False) -> dict[str, Any] | None:
        """None if it takes a node."""
        if self._rules is None:
            return {
                "errorCode": "PROVIDER_NOT_READY",
                "errorDetails": f"the flags are not loaded yet ({self._problem})",
            }
        return self._rules.answer(flag, fields | self._context, approximate=approximate)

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
        earlier = self._rules
        if earlier is None or rules != earlier.text:
            self._rules = Rules(rules)
            if earlier and (changed := self._rules.changed_since(earlier)):
                self._status.flags_changed(changed)
