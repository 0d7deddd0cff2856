"""The variants that experiments gave through this process, so that a sign-in during an outage moves nobody."""

import time
from typing import Any, NamedTuple

from .answers import Read
from .rules import Rules

# Two generations of this size are kept.
GENERATION = 25_000
# For this long after a failure, a node may not have the exposures that were served here. A failure takes time to
# notice, so the same holds for each exposure after it was served in process.
RECOVERY_SECONDS = 60


class Entry(NamedTuple):
    variant: str
    # The flag's, if the rules were known.
    fingerprint: int | None
    in_transit_until: float


# By flag and id.
Generation = dict[int, Entry]


def _keys(read: Read) -> list[int]:
    """The user's, and then the visitor's."""
    ids = (read.fields.get(name) for name in ("targetingKey", "anonymousId"))
    return [hash((read.flag, str(known))) for known in ids if known]


class Assignments:
    """It takes no lock, which a fork could leave held. A race can only forget entries."""

    def __init__(self) -> None:
        self._young: Generation = {}
        self._old: Generation = {}

    def note(self, read: Read, variant: str, rules: Rules | None, *, in_process: bool = False) -> None:
        if len(self._young) >= GENERATION:
            self._old, self._young = self._young, {}
        in_transit_until = time.monotonic() + RECOVERY_SECONDS if in_process else 0
        for key in _keys(read)[:1]:
            self._young[key] = Entry(variant, rules.fingerprint(read.flag) if rules else None, in_transit_until)

    def _find(self, key: int) -> Entry | None:
        return self._young.get(key) or self._old.get(key)

    def is_in_transit(self, read: Read) -> bool:
        """Whether the visitor's exposure may still be on its way to a node."""
        visits = map(self._find, _keys(read)[1:])
        return any(visit and time.monotonic() < visit.in_transit_until for visit in visits)

    def variant(self, read: Read, rules: Rules) -> str | None:
        """As on a node, a user keeps the variant that they had as a visitor, or else their own."""
        for entry in map(self._find, reversed(_keys(read))):
            if entry and entry.fingerprint in (None, rules.fingerprint(read.flag)):
                return entry.variant
        return None

    def keep(self, read: Read, answer: dict[str, Any], rules: Rules) -> dict[str, Any]:
        """An answer of the rules, with the variant that this user has had."""
        if rules.is_assignment(read.flag, answer):
            answer = rules.assigned(read.flag, self.variant(read, rules) or answer["variant"]) or answer
            self.note(read, answer["variant"], rules)
        return answer
