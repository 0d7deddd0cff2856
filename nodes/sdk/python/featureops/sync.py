"""Reads a server's sync stream, and holds the latest rules that came from one.

The stream is read over HTTP: flagd's gRPC client sends no token, knows one address, and does not survive a fork.
"""

import json
import struct
import threading
import time
from collections.abc import Generator, Iterator
from contextlib import closing, suppress
from typing import Any

from requests import Response

from .freshness import Stamp
from .nodes import FAILURES, Nodes, Unavailable, raise_for_outage
from .process import is_uwsgi_loader
from .rules import Rules
from .rules_file import RulesFile
from .snapshot import Snapshot

PATH = "/flagd.sync.v1.FlagSyncService/SyncFlags"
HEADERS = {"content-type": "application/connect+json", "featureops-sync": "2"}
# A server sends its status at least every 2 s.
SILENCE_SECONDS = 6
# How often a remote provider looks for new rules, so that an outage soon after a trip does not undo it.
REFRESH_SECONDS = 3
# A token that may not read the rules seldom gains that right.
REFUSED_SECONDS = 600
# A Connect message starts with its flags and its length.
PREFIX = struct.Struct(">BI")
MESSAGE = b'{"providerId":"featureops-sdk"}'
REQUEST = PREFIX.pack(0, len(MESSAGE)) + MESSAGE
MAX_MESSAGE_BYTES = 256 << 20
REFUSALS = {"unauthenticated": 401, "permission_denied": 403}


def _messages(response: Response) -> Iterator[dict[str, Any]]:
    """The stream's messages. It never ends without raising."""
    raise_for_outage(response)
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
            message = json.loads(buffer[PREFIX.size : end])
            if error := message.get("error"):
                raise Unavailable(str(error.get("message")), refusal=REFUSALS.get(error.get("code"), 0))
            yield message
            del buffer[:end]
    raise Unavailable("the stream ended")


class Sync:
    def __init__(self, nodes: Nodes, file: RulesFile | None) -> None:
        self.nodes, self.file = nodes, file
        self.snapshot = file.load() if file else None
        self._url = ""
        self._stop_refresh: threading.Event | None = None

    def reset(self) -> None:
        """For a forked or patched process, whose next answer starts the refreshing again."""
        self.nodes.reset()
        self.stop()

    def stop(self) -> None:
        if self._stop_refresh:
            self._stop_refresh.set()
        self._stop_refresh = None

    def follow(self, url: str) -> Generator[Stamp, None, None]:
        """Yields after each status, once its rules are applied. Ends if they are older than those that are held."""
        held, heard = self.snapshot, time.monotonic()
        headers = HEADERS | ({"featureops-rules": held.digest} if held and held.digest else {})
        try:
            with self.nodes.send(url + PATH, REQUEST, SILENCE_SECONDS, headers) as response:
                messages = _messages(response)
                for message in messages:
                    status = json.loads(message["flagConfiguration"]).get("status")
                    if status is None:
                        raise Unavailable("this server is older than the provider; upgrade it")
                    stamp = Stamp(url, int(status["position"]), bool(status["current"]), time.monotonic())
                    held, heard = self._next(held, stamp, status, messages), stamp.seen
                    if held:
                        self._keep(held)
                    yield stamp
                    if not held:
                        return
        except Unavailable as error:
            raise Unavailable(f"{url}: {error}", refusal=error.refusal) from error
        except FAILURES as error:
            is_silent = time.monotonic() - heard >= SILENCE_SECONDS
            raise Unavailable(f"{url}: {type(error).__name__}", busy=is_silent) from error

    def refresh(self, url: str) -> None:
        """From now on, fetches changed rules in the background, from the server that answered last."""
        self._url = url
        if self._stop_refresh or is_uwsgi_loader():
            return
        stop = self._stop_refresh = threading.Event()
        with suppress(RuntimeError):
            threading.Thread(target=self._keep_fetching, args=[stop], name="featureops", daemon=True).start()

    def _keep_fetching(self, stop: threading.Event) -> None:
        pause = 0
        while not stop.wait(pause) and stop is self._stop_refresh:
            pause = REFRESH_SECONDS
            try:
                with closing(self.follow(self._url)) as stamps:
                    is_current = next(stamps).is_current
            except Unavailable as error:
                # These rules are only a fallback, and the token need not be allowed to read them.
                is_current, pause = bool(error.refusal), REFUSED_SECONDS if error.refusal == 403 else pause
            if not is_current:
                with suppress(Unavailable):
                    self._url = self.nodes.check(SILENCE_SECONDS).url

    def _next(
        self, held: Snapshot | None, stamp: Stamp, status: dict[str, Any], messages: Iterator[dict[str, Any]]
    ) -> Snapshot | None:
        """The snapshot after a status. None if that would go back in time."""
        as_of, is_newer = stamp.seen - status["ageMs"] / 1_000, not held or stamp.may_replace(held.stamp)
        if held and held.digest == status["rules"]:
            return held._replace(stamp=stamp if is_newer else held.stamp, as_of=max(as_of, held.as_of))
        if not is_newer:
            return None
        message = next(messages)
        rules, context = Rules(message["flagConfiguration"]), message.get("syncContext") or {}
        return Snapshot(rules, context, status["rules"], stamp.position, stamp, as_of)

    def _keep(self, snapshot: Snapshot) -> None:
        # The stream of a provider that was stopped and started again may still deliver one status.
        if self.snapshot and not snapshot.stamp.may_replace(self.snapshot.stamp):
            return
        self.snapshot = snapshot
        if self.file:
            self.file.save(snapshot)
