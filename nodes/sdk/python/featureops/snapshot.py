"""The rules that a provider holds, with what it knows about their age."""

import time
from typing import Any, NamedTuple

from .context import user_of
from .freshness import Stamp
from .rules import IS_ASSIGNMENT, Rules
from .user_sets import UserSets


class Snapshot(NamedTuple):
    rules: Rules
    # Attributes that the server adds to every context.
    context: dict[str, Any]
    # Empty for an export.
    digest: str
    # The position at which these rules and lists were first seen.
    since: int
    # The latest word of a server that had these rules.
    stamp: Stamp
    # When they were last known to be the cluster's, on the monotonic clock.
    as_of: float
    sets: UserSets
    # Changes with the rules and with their lists, and so with whatever a node answered under them.
    version: str

    @property
    def age(self) -> float:
        return time.monotonic() - self.as_of

    def answer(self, flag: str, fields: dict[str, Any], *, approximate: bool = False) -> dict[str, Any] | None:
        """None if it takes a node."""
        complete = fields | self.context if self.context else fields
        return self.rules.answer(flag, complete, self.as_of, self.sets, approximate)

    def answer_without_store(self, flag: str, fields: dict[str, Any]) -> dict[str, Any] | None:
        """No experiment enrolls the user past a rule that needs Redis, in the flag or in a prerequisite."""

        def is_unchecked(key: str) -> bool:
            # A token's scope can hide which attributes a prerequisite reads.
            return not self.rules.has(key) or self.lacks_store_attributes(key, fields)

        answer = self.rules.answer(flag, fields | self.context, self.as_of, self.sets, True, is_unchecked)
        # With flagd's operators alone, the rules cannot skip an experiment.
        return self.rules.unassigned(flag) if answer and answer.get(IS_ASSIGNMENT) else answer

    def lacks_store_attributes(self, flag: str, fields: dict[str, Any]) -> bool:
        """Whether a node would look up an attribute in Redis for one of the flag's rules."""
        known = fields | self.context
        return user_of(known) is not None and not all(name in known for name in self.rules.store_attributes(flag))

    def changed_since(self, earlier: "Snapshot") -> list[str]:
        """The keys of the flags whose answers may differ."""
        return self.rules.changed_since(earlier.rules, self.sets.lists_changed_since(earlier.sets))
