"""The latest answers of the nodes, to serve while none can be reached."""

import hashlib
import threading
from collections.abc import Mapping
from typing import Any

from cachetools import LRUCache

# About what Python needs for an entry besides the answer.
ENTRY_BYTES = 300


def _is_for_everyone(answer: Mapping[str, Any]) -> bool:
    """A flag that is static, off, tripped or gone gives every context the same answer."""
    return (
        answer.get("reason") in ("STATIC", "DISABLED")
        or answer.get("errorCode") == "FLAG_NOT_FOUND"
        or answer.get("metadata", {}).get("featureopsReason") == "TRIPPED"
    )


class LastKnown:
    """Holds answers as bytes, so that an application that changes an object value cannot change the cache."""

    def __init__(self, max_bytes: int) -> None:
        self._lock = threading.Lock()
        self._answers = LRUCache[tuple[str, bytes], bytes](max_bytes, lambda content: len(content) + ENTRY_BYTES)

    def after_fork(self) -> None:
        """A thread that was writing at the fork may have left the cache half updated."""
        if self._lock.locked():
            self._lock, self._answers = threading.Lock(), LRUCache(self._answers.maxsize, self._answers.getsizeof)

    def put(self, flag: str, context: bytes, answer: Mapping[str, Any], content: bytes) -> None:
        shared, own = (flag, b""), (flag, hashlib.sha256(context).digest())
        with self._lock:
            self._answers.pop(shared, None)
            self._answers.pop(own, None)
            if len(content) + ENTRY_BYTES <= self._answers.maxsize:
                self._answers[shared if _is_for_everyone(answer) else own] = content

    def get(self, flag: str, context: bytes) -> bytes | None:
        """An answer for everyone is newer than any other, so a trip also holds for users who have not seen it yet."""
        with self._lock:
            return self._answers.get((flag, b"")) or self._answers.get((flag, hashlib.sha256(context).digest()))
