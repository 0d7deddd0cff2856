"""Reads a server's sync stream, and holds the latest rules and user sets that came from one.

The stream is read over HTTP: flagd's gRPC client sends no token, knows one address, and does not survive a fork.
"""

import json
import struct
import threading
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, suppress
from typing import Any

from requests import Response

from .freshness import Stamp
from .nodes import FAILURES, Nodes, Unavailable, raise_for_outage
from .process import is_uwsgi_loader
from .rules import Rules
from .rules_file import RulesFile
from .snapshot import Snapshot
from .user_sets import NONE, UserSets

PATH = "/flagd.sync.v1.FlagSyncService/SyncFlags"
HEADERS = {"content-type": "application/connect+json", "featureops-sync": "2", "featureops-operators": "1"}
# A server sends its status at least every 2 s.
SILENCE_SECONDS = 6
# How often a remote provider looks for new rules, so that an outage soon after a trip does not undo it.
REFRESH_SECONDS = 3
# A server that does not know the held user sets sends them whole, as happens behind a load balancer. A remote provider
# then does without updates of them for long enough to average this many hashes a second.
HASHES_PER_SECOND = 2_000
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
    """`on_change` gets the flags that `refresh` finds changed."""

    def __init__(self, nodes: Nodes, file: RulesFile | None, on_change: Callable[[list[str]], None]) -> None:
        self.nodes, self.file, self._on_change = nodes, file, on_change
        self._sets_due = 0.0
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

    def follow(self, url: str, *, with_sets: bool = True) -> Generator[Stamp, None, None]:
        """Yields after each status, once its rules are applied. Ends if they are older than those that are held."""
        held, heard = self.snapshot, time.monotonic()
        headers = HEADERS | ({"featureops-rules": held.digest} if held and held.digest else {})
        if with_sets:
            headers["featureops-sets"] = held.sets.digest if held else NONE
        try:
            with self.nodes.send(url + PATH, REQUEST, SILENCE_SECONDS, headers) as response:
                messages = _messages(response)
                for message in messages:
                    status = json.loads(message["flagConfiguration"]).get("status")
                    if status is None:
                        raise Unavailable("this server is older than the provider; upgrade it")
                    stamp = Stamp(url, int(status["position"]), bool(status["current"]), time.monotonic())
                    held, heard = self._next(held, stamp, status, messages, with_sets), stamp.seen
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
            pause, earlier = REFRESH_SECONDS, self.snapshot
            try:
                with closing(self.follow(self._url, with_sets=time.monotonic() >= self._sets_due)) as stamps:
                    is_current = next(stamps).is_current
                if earlier and self.snapshot and (changed := self.snapshot.changed_since(earlier)):
                    self._on_change(changed)
            except Unavailable as error:
                # These rules are only a fallback, and the token need not be allowed to read them.
                is_current, pause = bool(error.refusal), REFUSED_SECONDS if error.refusal == 403 else pause
            if not is_current:
                with suppress(Unavailable):
                    self._url = self.nodes.check(SILENCE_SECONDS).url

    def _next(
        self,
        held: Snapshot | None,
        stamp: Stamp,
        status: dict[str, Any],
        messages: Iterator[dict[str, Any]],
        with_sets: bool,
    ) -> Snapshot | None:
        """The snapshot after a status and the messages that it announces. None if that would go back in time."""
        as_of = stamp.seen - status["ageMs"] / 1_000
        is_newer = not held or stamp.may_replace(held.stamp)
        version = status.get("answers", status["rules"])
        sets = held.sets if held else UserSets()
        if with_sets and status.get("sets") is None:
            # This server sends none, so those that are held would grow old.
            sets = UserSets()
        has_other_sets = status.get("sets") not in (None, sets.digest)
        has_same_rules = held is not None and held.digest == status["rules"]
        if held and has_same_rules and not has_other_sets and not is_newer:
            return held._replace(as_of=max(as_of, held.as_of))
        if not is_newer:
            return None

        if held and has_same_rules:
            rules, context, as_of = held.rules, held.context, max(as_of, held.as_of)
        else:
            message = next(messages)
            rules, context = Rules(message["flagConfiguration"]), message.get("syncContext") or {}
        if has_other_sets:
            sets = self._updated(sets, json.loads(next(messages)["flagConfiguration"])["sets"])
        since = held.since if held and held.version == version else stamp.position
        return Snapshot(rules, context, status["rules"], since, stamp, as_of, sets, version)

    def _updated(self, held: UserSets, update: dict[str, Any]) -> UserSets:
        sets = held.updated(update)
        if update["base"] == NONE and held.digest != NONE:
            self._sets_due = time.monotonic() + sets.size / HASHES_PER_SECOND
        return sets

    def _keep(self, snapshot: Snapshot) -> None:
        # The stream of a provider that was stopped and started again may still deliver one status.
        if self.snapshot and not snapshot.stamp.may_replace(self.snapshot.stamp):
            return
        self.snapshot = snapshot
        if self.file:
            self.file.save(snapshot)
