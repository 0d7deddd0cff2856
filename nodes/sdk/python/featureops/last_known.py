"""The latest answers of the nodes, to serve while none can be reached and to spare in-process providers a request."""

import hashlib
import json
import threading
from collections.abc import Mapping
from typing import Any, NamedTuple

from cachetools import LRUCache

from .answers import Read
from .context import encode, user_of
from .freshness import Stamp

# About what Python needs for an entry besides the answer.
ENTRY_BYTES = 500
EVERYONE, WITH_KEY = "everyone", "everyoneWithKey"


class Known(NamedTuple):
    # Bytes, so that an application that changes an object value cannot change the cache.
    content: bytes
    stamp: Stamp
    # The version of the rules and lists that the provider held when it asked.
    digest: str
    # False if the node used expired attributes from Redis. Such an answer serves only in an outage.
    may_reuse: bool

    def answer(self, silence: float) -> dict[str, Any]:
        """The answer, or the safe one if no server has been current for longer than the flag's `--stale-after`."""
        answer: dict[str, Any] = json.loads(self.content)
        extension = answer.get("featureops", {})
        if silence * 1_000 > extension.get("staleAfterMs", float("inf")):
            return {"reason": "STALE", **extension.get("safe", {})}
        return answer


def is_for_everyone(answer: Mapping[str, Any]) -> bool:
    """A flag that is static, off, tripped or gone gives every context the same answer."""
    return (
        answer.get("reason") in ("STATIC", "DISABLED")
        or answer.get("errorCode") == "FLAG_NOT_FOUND"
        or answer.get("metadata", {}).get("featureopsReason") == "TRIPPED"
    )


def _audiences(read: Read) -> list[str | bytes]:
    """Those that the context belongs to, the widest first. The last is only itself."""
    own = hashlib.sha256(encode(read.fields).encode()).digest()
    return [EVERYONE, WITH_KEY, own] if user_of(read.fields) else [EVERYONE, own]


class LastKnown:
    def __init__(self, max_bytes: int) -> None:
        self._lock = threading.Lock()
        self._answers = LRUCache[tuple[str, str | bytes], Known](max_bytes, lambda own: len(own.content) + ENTRY_BYTES)

    @property
    def is_empty(self) -> bool:
        return not self._answers

    def after_fork(self) -> None:
        """A thread that was writing at the fork may have left the cache half updated."""
        if self._lock.locked():
            self._lock, self._answers = threading.Lock(), LRUCache(self._answers.maxsize, self._answers.getsizeof)

    def put(self, read: Read, answer: Mapping[str, Any], known: Known) -> None:
        """An `audience` shares the value but perhaps not the reason, so the context keeps an entry of its own too."""
        audiences, shared = _audiences(read), answer.get("featureops", {}).get("audience")
        places = [own for own in audiences if own in (shared, audiences[-1])]
        if is_for_everyone(answer):
            places = [EVERYONE]
        with self._lock:
            for outdated in [*audiences, WITH_KEY] if EVERYONE in places else audiences:
                self._answers.pop((read.flag, outdated), None)
            if len(known.content) + ENTRY_BYTES <= self._answers.maxsize:
                self._answers.update({(read.flag, place): known for place in places})

    def for_everyone(self, flag: str) -> Known | None:
        """Most reads find none, and need no lock for that."""
        if (flag, EVERYONE) not in self._answers:
            return None
        with self._lock:
            return self._answers.get((flag, EVERYONE))

    def get(self, read: Read, *, shared: bool = True) -> Known | None:
        """An answer for a wider audience is the newer one, so a trip also holds for users who have not seen it yet."""
        audiences = _audiences(read)[0 if shared else -1 :]
        with self._lock:
            return next(filter(None, (self._answers.get((read.flag, audience)) for audience in audiences)), None)
