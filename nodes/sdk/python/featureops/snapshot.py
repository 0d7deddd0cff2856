"""The rules that a provider holds, with what it knows about their age."""

import time
from typing import Any, NamedTuple

from .freshness import Stamp
from .rules import Rules


class Snapshot(NamedTuple):
    rules: Rules
    # Attributes that the server adds to every context.
    context: dict[str, Any]
    # Empty for an export.
    digest: str
    # The position at which these rules were first seen.
    since: int
    # The latest word of a server that had these rules.
    stamp: Stamp
    # When they were last known to be the cluster's, on the monotonic clock.
    as_of: float

    @property
    def age(self) -> float:
        return time.monotonic() - self.as_of

    def answer(self, flag: str, fields: dict[str, Any], *, approximate: bool = False) -> dict[str, Any] | None:
        """None if it takes a node."""
        return self.rules.answer(flag, fields | self.context, self.age, approximate=approximate)
