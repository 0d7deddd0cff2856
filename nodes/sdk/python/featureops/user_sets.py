"""The users on segments' lists, and the signed-in users who keep an experiment's variant, as sets of hashes."""

import hashlib
import sys
from array import array
from base64 import b64decode, b64encode
from bisect import bisect_left
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

# The digest of no sets. As an update's base, it means that the update replaces everything.
NONE = "0"


def _unpack(text: str) -> "array[int]":
    hashes = array("Q", b64decode(text))
    if sys.byteorder == "big":
        hashes.byteswap()
    return hashes


def _pack(hashes: "array[int]") -> str:
    if sys.byteorder == "big":
        hashes = hashes[:]
        hashes.byteswap()
    return b64encode(hashes).decode()


def _changed(hashes: "array[int]", added: "array[int]", removed: "array[int]") -> "array[int]":
    """Copies the stretches between the changes, so that a small change to a large set is quick."""
    if not hashes:
        return added
    changes = sorted([(user_hash, True) for user_hash in added] + [(user_hash, False) for user_hash in removed])
    result, copied = array("Q"), 0
    for user_hash, is_added in changes:
        place = bisect_left(hashes, user_hash, copied)
        result += hashes[copied:place]
        if is_added:
            result.append(user_hash)
        copied = place if is_added else place + 1
    return result + hashes[copied:]


@dataclass(frozen=True)
class UserSets:
    """Never changes, so that a read sees one version."""

    key: bytes = b""
    digest: str = NONE
    # Each set is in rising order.
    by_name: "Mapping[str, array[int]]" = field(default_factory=dict)

    def hash(self, user: str) -> int:
        return int.from_bytes(hashlib.sha256(self.key + user.encode()).digest()[:8], "little")

    def contains(self, name: str, user_hash: int) -> bool:
        hashes = self.by_name[name]
        place = bisect_left(hashes, user_hash)
        return place < len(hashes) and hashes[place] == user_hash

    def updated(self, update: Mapping[str, Any]) -> "UserSets":
        """The sets after an update from a server."""
        if update["base"] not in (NONE, self.digest):
            raise ValueError("the update is for other user sets")
        held = {} if update["base"] == NONE else self.by_name
        by_name = {name: hashes for name, hashes in held.items() if name not in update["dropped"]}
        for name, change in update["changes"].items():
            by_name[name] = _changed(by_name.get(name, array("Q")), _unpack(change["added"]), _unpack(change["removed"]))
        return UserSets(b64decode(update["key"]), str(update["digest"]), by_name)

    def as_update(self) -> dict[str, Any]:
        """The update that makes these sets from nothing."""
        changes = {name: {"added": _pack(hashes), "removed": ""} for name, hashes in self.by_name.items()}
        key = b64encode(self.key).decode()
        return {"key": key, "base": NONE, "digest": self.digest, "changes": changes, "dropped": []}

    def lists_changed_since(self, earlier: "UserSets") -> set[str]:
        if self.digest == earlier.digest:
            return set()
        lists = (name for name in self.by_name if name.split("/")[1] == "lists")
        replaced = (name for name in lists if self.by_name[name] is not earlier.by_name.get(name))
        return {name for name in replaced if self.by_name[name] != earlier.by_name.get(name)}

    @property
    def size(self) -> int:
        return sum(map(len, self.by_name.values()))
