"""Remembers the exposures that were queued lately, so that a user's further reads need only be counted."""

import time

# Two generations are kept, so a repeated exposure is sent again after a minute at the latest.
GENERATION_SECONDS = 30
GENERATION = 10_000


class Repeats:
    """It takes no lock. A race can only forget an exposure, which is then sent again."""

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        self._young: set[int] = set()
        self._old: set[int] = set()
        self._period = 0.0

    def is_repeated(self, exposure: int) -> bool:
        """Also remembers a new one."""
        period = time.monotonic() // GENERATION_SECONDS
        if period != self._period or len(self._young) >= GENERATION:
            is_recent = period <= self._period + 1
            self._old = self._young if is_recent else set()
            self._young = set()
            self._period = period
        if exposure in self._young or exposure in self._old:
            return True
        self._young.add(exposure)
        return False
