"""The variants that experiments gave through this process, so that a sign-in during an outage moves nobody."""

import time
from enum import Enum, auto
from functools import lru_cache
from typing import Any, NamedTuple

from .answers import Read
from .context import user_of
from .rules import IS_ASSIGNMENT, Rules

# Two generations of this size are kept.
GENERATION = 25_000
# For this long after a failure, a node may not have the exposures that were served here. A failure takes time to
# notice, so the same holds for each exposure after it was served in process.
RECOVERY_SECONDS = 60


class Source(Enum):
    """Where a variant came from, which decides what it may outrank later."""

    # It outranks nothing for this user. It counts only when they sign in as someone else.
    RULES = auto()
    # It outranks a guess of the rules.
    NODE = auto()
    # The user took it over from their anonymous id. It outranks the rules, which may not have the link yet.
    SIGN_IN = auto()


class Entry(NamedTuple):
    variant: str
    source: Source
    # The flag's, if the rules were known.
    fingerprint: int | None
    in_transit_until: float
    # The anonymous id that a node knew when it chose the variant.
    judged_visitor: Any = None


# By flag and id.
Generation = dict[int, Entry]


@lru_cache(maxsize=1_000)
def _from_rules(variant: str, fingerprint: int, second: int) -> Entry:
    """The users who get a variant in the same second share an entry."""
    return Entry(variant, Source.RULES, fingerprint, second + 1 + RECOVERY_SECONDS)


def _visitor(read: Read) -> Any:
    """The anonymous id, if it is another one than the user's."""
    visitor = user_of(read.fields, "anonymousId")
    return visitor if visitor != user_of(read.fields) else None


class Assignments:
    """It takes no lock, which a fork could leave held. A race can only forget entries."""

    def __init__(self) -> None:
        self._young: Generation = {}
        self._old: Generation = {}
        self._has_sign_ins = False

    def note_from_node(self, read: Read, variant: str, rules: Rules | None) -> None:
        source = Source.SIGN_IN if _visitor(read) else Source.NODE
        fingerprint = rules.fingerprint(read.flag) if rules else None
        self._note(read, Entry(variant, source, fingerprint, 0, _visitor(read)))

    def note_from_rules(self, read: Read, variant: str, rules: Rules) -> None:
        self._note(read, _from_rules(variant, rules.fingerprint(read.flag), int(time.monotonic())))

    def _note(self, read: Read, entry: Entry) -> None:
        if entry.source is Source.SIGN_IN:
            self._has_sign_ins = True
        if len(self._young) >= GENERATION:
            self._old, self._young = self._young, {}
        if user := user_of(read.fields):
            self._young[hash((read.flag, user))] = entry

    def _find(self, read: Read, user: Any, rules: Rules) -> Entry | None:
        key = hash((read.flag, user))
        entry = self._young.get(key) or self._old.get(key)
        return entry if entry and entry.fingerprint in (None, rules.fingerprint(read.flag)) else None

    def visit(self, read: Read, rules: Rules) -> Entry | None:
        """What this process served to the context's anonymous id. Only that may outrank a node's answer."""
        visitor = _visitor(read)
        of_user = self._find(read, user_of(read.fields), rules)
        # A node has had the last word on this sign-in.
        is_judged = of_user is not None and of_user.judged_visitor == visitor
        return self._find(read, visitor, rules) if visitor and not is_judged else None

    def contradicts(self, read: Read, variant: str, rules: Rules) -> bool:
        """Whether the user signed in here with another variant than the rules give."""
        entry = self._find(read, user_of(read.fields), rules) if self._has_sign_ins else None
        return entry is not None and entry.source is Source.SIGN_IN and entry.variant != variant

    def from_node(self, read: Read, rules: Rules) -> str | None:
        """The variant that a node gave this user."""
        entry = self._find(read, user_of(read.fields), rules)
        return entry.variant if entry and entry.source is not Source.RULES else None

    def keep(
        self, read: Read, answer: dict[str, Any], rules: Rules, *, is_guess: bool, is_served: bool = True
    ) -> dict[str, Any]:
        """An answer of the rules. As on a node, a user keeps the variant that they had as a visitor, or else their own.

        Only an answer that `is_served` to the user is noted.
        """
        if not answer.get(IS_ASSIGNMENT):
            return answer
        if is_guess and (visit := self.visit(read, rules)):
            if is_served:
                self._note(read, visit._replace(source=Source.SIGN_IN))
            return rules.assigned(read.flag, visit.variant) or answer

        earlier = self._find(read, user_of(read.fields), rules)
        if earlier and (earlier.source is Source.SIGN_IN or (is_guess and earlier.source is Source.NODE)):
            return rules.assigned(read.flag, earlier.variant) or answer
        if is_served:
            self.note_from_rules(read, answer["variant"], rules)
        return answer
