"""The differences since a large rules file was written, so that saving one change does not cost all flags.

Each line is an entry that names the file's digest. Workers may share the path, so the disk says where the journal ends.
"""

import json
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from .failures import FAILURES
from .rules import Difference

MAX_BYTES = 256_000
# It doubles until the last line is whole.
FIRST_READ_BYTES = 4_096


def _entry(line: bytes, file_digest: str) -> dict[str, Any] | None:
    """None for a line that a crash has cut, or that belongs to an earlier file."""
    with suppress(*FAILURES):
        entry: dict[str, Any] = json.loads(line)
        if entry["file"] == file_digest and "digest" in entry["difference"] and line.endswith(b"\n"):
            return entry
    return None


def _last_line(descriptor: int, size: int) -> bytes:
    length = FIRST_READ_BYTES
    while True:
        os.lseek(descriptor, max(size - length, 0), os.SEEK_SET)
        tail = os.read(descriptor, min(length, size))
        start = tail.rfind(b"\n", 0, -1) + 1
        if start or length >= size:
            return tail[start:]
        length *= 2


class Journal:
    def __init__(self, path: Path) -> None:
        self._path = path

    def entries(self, file_digest: str) -> Iterator[dict[str, Any]]:
        with suppress(FileNotFoundError), self._path.open("rb") as file:
            yield from filter(None, (_entry(line, file_digest) for line in file))

    def add(self, file_digest: str, difference: Difference, state: dict[str, Any]) -> bool:
        """Returns False if the journal is full, or does not end with the rules on which the difference builds."""
        line = json.dumps({"file": file_digest, **state, "difference": difference}).encode() + b"\n"
        descriptor = os.open(self._path, os.O_RDWR | os.O_APPEND | os.O_CREAT | getattr(os, "O_BINARY", 0), 0o600)
        try:
            size, end = os.fstat(descriptor).st_size, file_digest
            if size + len(line) > MAX_BYTES:
                return False
            if size:
                last = _entry(_last_line(descriptor, size), file_digest)
                end = last["difference"]["digest"] if last else ""
            if end == difference["digest"]:
                return True
            if end != difference["base"] or os.write(descriptor, line) < len(line):
                return False
            os.fsync(descriptor)
            return True
        finally:
            os.close(descriptor)

    def delete(self) -> None:
        self._path.unlink(missing_ok=True)
