"""How recent an answer or a set of rules is, and which of two may be served."""

import time
from collections.abc import Mapping
from typing import NamedTuple

# A current server that stays behind for longer than this was restored from a backup.
CATCH_UP_SECONDS = 5


class Stamp(NamedTuple):
    """What a server said about its state. `seen` is on the monotonic clock."""

    url: str
    position: int
    is_current: bool
    seen: float

    @classmethod
    def of(cls, url: str, headers: Mapping[str, str]) -> "Stamp":
        position = int(headers.get("featureops-position", 0))
        return cls(url, position, headers.get("featureops-stale") != "true", time.monotonic())

    def may_replace(self, held: "Stamp") -> bool:
        """False if that would go back in time. One address may be a load balancer, whose nodes differ slightly."""
        if self.position >= held.position:
            return True
        return self.is_current and (self.url == held.url or self.seen - held.seen > CATCH_UP_SECONDS)
