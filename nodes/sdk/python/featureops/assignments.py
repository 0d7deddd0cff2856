"""The variants that experiments gave through this process, so that a sign-in during an outage moves nobody."""

from typing import Any

from .answers import Read
from .rules import Rules

# Two generations of this size are kept.
GENERATION = 25_000

# By flag and id: the variant, and the flag's fingerprint if the rules were known.
Generation = dict[int, tuple[str, int | None]]


def _keys(read: Read) -> list[int]:
    """The user's, and then the visitor's."""
    ids = (read.fields.get(name) for name in ("targetingKey", "anonymousId"))
    return [hash((read.flag, str(known))) for known in ids if known]


class Assignments:
    """It takes no lock, which a fork could leave held. A race can only forget entries."""

    def __init__(self) -> None:
        self._young: Generation = {}
        self._old: Generation = {}

    def note(self, read: Read, variant: str, rules: Rules | None) -> None:
        if len(self._young) >= GENERATION:
            self._old, self._young = self._young, {}
        for key in _keys(read)[:1]:
            self._young[key] = variant, rules.fingerprint(read.flag) if rules else None

    def variant(self, read: Read, rules: Rules) -> str | None:
        """As on a node, a user keeps their variant, or else takes the one that they had as a visitor."""
        for key in _keys(read):
            entry = self._young.get(key) or self._old.get(key)
            if entry and entry[1] in (None, rules.fingerprint(read.flag)):
                return entry[0]
        return None

    def keep(self, read: Read, answer: dict[str, Any], rules: Rules) -> dict[str, Any]:
        """An answer of the rules, with the variant that this user has had."""
        if rules.is_assignment(read.flag, answer):
            answer = rules.assigned(read.flag, self.variant(read, rules) or answer["variant"]) or answer
            self.note(read, answer["variant"], rules)
        return answer
