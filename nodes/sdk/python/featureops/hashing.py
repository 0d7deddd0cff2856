"""The hash behind flagd's `fractional` operator, in both of its versions."""

import cbor2
import mmh3


def bucket(version: int, parts: list[str], total: int) -> int:
    """A whole number below `total`. Version 2 hashes the joined parts, and 3 the CBOR of one text or a list of two."""
    data = "".join(parts).encode() if version == 2 else cbor2.dumps(parts if len(parts) == 2 else parts[0])
    return mmh3.hash(data, signed=False) * total >> 32
