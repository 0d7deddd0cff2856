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

from .failures import FAILURES, Unavailable, describe_failure, describe_response, raise_for_outage
from .freshness import Stamp
from .log import warn
from .nodes import Nodes
from .process import is_uwsgi_loader
from .rules import Difference, Rules
from .rules_file import RulesFile
from .snapshot import Snapshot
from .user_sets import NONE, UserSets

PATH = "/flagd.sync.v1.FlagSyncService/SyncFlags"
HEADERS = {
    "content-type": "application/connect+json",
    "featureops-sync": "2",
    "featureops-operators": "1",
    "featureops-differences": "1",
}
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
PAGE_TYPES = ("text/html", "application/xhtml")
REFUSALS = {"unauthenticated": 401, "permission_denied": 403}


class Misfit(Exception):
    """A difference cannot be applied to the rules that are held."""


def _rules_in(text: str, held: Snapshot | None, digest: str) -> tuple[Rules, Difference | None]:
    """The rules of a whole document, or those that are held after a difference, and that difference."""
    base = held if held and held.digest else None
    try:
        document = json.loads(text)
        if "difference" not in document:
            return Rules.of(document), None
        difference = document["difference"]
        if base and (difference["base"], difference["digest"]) == (base.digest, digest):
            return base.rules.updated(difference), difference
    except FAILURES:
        if not base:
            raise
    raise Misfit


def _messages(response: Response) -> Iterator[dict[str, Any]]:
    """The stream's messages. It never ends without raising."""
    raise_for_outage(response)
    if not response.ok:
        raise Unavailable(describe_response(response))
    if response.headers.get("content-type", "").startswith(PAGE_TYPES):
        raise Unavailable.from_gateway(response, f"HTTP {response.status_code}")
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
        try:
            yield from self._follow(url, self.snapshot, with_sets)
        except Misfit:
            warn(f"{url} sent a change that does not fit the rules here; loading all rules again")
            try:
                yield from self._follow(url, self.snapshot and self.snapshot._replace(digest=""), with_sets)
            except Misfit:
                raise Unavailable(f"{url}: it sent a change instead of all rules") from None

    def _follow(self, url: str, held: Snapshot | None, with_sets: bool) -> Iterator[Stamp]:
        """Without a digest in `held`, the server sends all rules."""
        heard = time.monotonic()
        headers = HEADERS | ({"featureops-rules": held.digest} if held and held.digest else {})
        if with_sets:
            headers["featureops-sets"] = held.sets.digest if held else NONE
        try:
            with self.nodes.send(url + PATH, REQUEST, SILENCE_SECONDS, headers) as response:
                messages = _messages(response)
                for message in messages:
                    status = json.loads(message["flagConfiguration"])["status"]
                    stamp = Stamp(url, int(status["position"]), bool(status["current"]), time.monotonic())
                    heard = stamp.seen
                    held, difference = self._next(held, stamp, status, messages, with_sets)
                    if held:
                        self._keep(held, difference)
                    yield stamp
                    if not held:
                        return
        except Unavailable as error:
            raise Unavailable(f"{url}: {error}", refusal=error.refusal) from error
        except FAILURES as error:
            is_silent = time.monotonic() - heard >= SILENCE_SECONDS
            raise Unavailable(f"{url}: {describe_failure(error)}", busy=is_silent) from error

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
    ) -> tuple[Snapshot | None, Difference | None]:
        """The snapshot after a status and the messages that it announces, and the difference among those.

        There is no snapshot if it would go back in time.
        """
        as_of = stamp.seen - status["ageMs"] / 1_000
        is_newer = not held or stamp.may_replace(held.stamp)
        version = status["answers"]
        sets = held.sets if held else UserSets()
        if with_sets and status.get("sets") is None:
            # This server sends none, so those that are held would grow old.
            sets = UserSets()
        has_other_sets = status.get("sets") not in (None, sets.digest)
        has_same_rules = held is not None and held.digest == status["rules"]
        if held and has_same_rules and not has_other_sets and not is_newer:
            return held._replace(as_of=max(as_of, held.as_of)), None
        if not is_newer:
            return None, None

        difference = None
        if held and has_same_rules:
            rules, context, as_of = held.rules, held.context, max(as_of, held.as_of)
        else:
            message = next(messages)
            rules, difference = _rules_in(message["flagConfiguration"], held, status["rules"])
            context = message.get("syncContext") or {}
        if has_other_sets:
            sets = self._updated(sets, json.loads(next(messages)["flagConfiguration"])["sets"])
        since = held.since if held and held.version == version else stamp.position
        return Snapshot(rules, context, status["rules"], since, stamp, as_of, sets, version), difference

    def _updated(self, held: UserSets, update: dict[str, Any]) -> UserSets:
        sets = held.updated(update)
        if update["base"] == NONE and held.digest != NONE:
            self._sets_due = time.monotonic() + sets.size / HASHES_PER_SECOND
        return sets

    def _keep(self, snapshot: Snapshot, difference: Difference | None) -> None:
        # The stream of a provider that was stopped and started again may still deliver one status.
        if self.snapshot and not snapshot.stamp.may_replace(self.snapshot.stamp):
            return
        self.snapshot = snapshot
        if self.file:
            self.file.save(snapshot, difference)
