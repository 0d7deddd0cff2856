"""The buckets of other products, so that a user keeps their variant when a flag moves to featureops."""

import hashlib
import struct
import zlib
from collections.abc import Callable, Mapping
from typing import Any

import mmh3

from .values import Inexact, id_text, is_number, value_at

UNLEASH_VARIANT_START = 86_028_157


def _fnv(text: str) -> int:
    """FNV-1a over UTF-16, as GrowthBook's JavaScript computes it."""
    result = 0x811C9DC5
    for (unit,) in struct.iter_unpack("<H", text.encode("utf-16-le")):
        result = (result ^ unit) * 0x01000193 & 0xFFFFFFFF
    return result


def _share(number: int, buckets: int) -> float:
    return number % buckets / buckets


def _launchdarkly(seed: str, user: str, _buckets: int) -> float:
    digest = hashlib.sha1((seed + user).encode(), usedforsecurity=False).digest()
    return float(int.from_bytes(digest[:8], "big") >> 4) / 2**60


def _unleash(seed: str, user: str, start: int) -> int:
    return mmh3.hash(f"{seed}:{user}".encode(), start, signed=False)


def _flagsmith(seed: str, user: str, _buckets: int) -> float:
    """Flagsmith repeats the text for as long as the position would be exactly 1."""
    for times in range(1, 9):
        digest = hashlib.md5(",".join([seed + user] * times).encode(), usedforsecurity=False).digest()
        if (bucket := int.from_bytes(digest, "big") % 9_999) < 9_998:
            return bucket / 9_998
    return 0


# Each takes the seed, the user's id and the number of buckets.
FUNCTIONS: dict[str, Callable[[str, str, int], float]] = {
    "LAUNCHDARKLY": _launchdarkly,
    "UNLEASH": lambda seed, user, _: _share(_unleash(seed, user, 0), 100),
    "UNLEASH_VARIANT": lambda seed, user, buckets: _share(_unleash(seed, user, UNLEASH_VARIANT_START), buckets),
    "GROWTHBOOK_1": lambda seed, user, _: _share(_fnv(user + seed), 1_000),
    "GROWTHBOOK_2": lambda seed, user, _: _share(_fnv(str(_fnv(seed + user))), 10_000),
    "FLIPT": lambda seed, user, _: _share(zlib.crc32((seed + user).encode()), 1_000),
    "FLIPT_THRESHOLD": lambda seed, user, _: _share(zlib.crc32((user + seed).encode()), 100),
    "FLAGSMITH": _flagsmith,
}


def position(hashing: Mapping[str, Any], fields: dict[str, Any]) -> float | None:
    """The user's place from 0 to 1, by the first of the hashing's attributes that holds an id."""
    name = hashing["function"]
    if name not in FUNCTIONS:
        raise Inexact
    for path in hashing["attributes"]:
        value = value_at(fields, path)
        user = id_text(value) if is_number(value) else value
        if isinstance(user, str) and (user or name == "LAUNCHDARKLY"):
            return FUNCTIONS[name](hashing["seed"], user, hashing["buckets"])

    # The products differ in what they do without an id.
    if name.startswith("FLIPT"):
        return FUNCTIONS[name](hashing["seed"], "", hashing["buckets"])
    return 0 if name == "LAUNCHDARKLY" else None
