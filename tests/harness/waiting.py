"""Bounded waits for a condition."""

import time
from collections.abc import Callable
from contextlib import suppress

Errors = tuple[type[Exception], ...]


def wait_for(
    what: str,
    done: Callable[[], object],
    step: Callable[[], object] | None = None,
    seconds: float = 60,
    *,
    pause: float = 0.3,
    ignoring: Errors = (),
) -> None:
    """Waits until `done` returns a true value, or raises `TimeoutError`.

    Between two checks it calls `step`, or else sleeps for `pause` seconds. An error in `ignoring` counts as not done.
    """
    deadline = time.monotonic() + seconds
    while True:
        with suppress(*ignoring):
            if done():
                return
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {seconds} s for {what}")
        if step:
            step()
        else:
            time.sleep(pause)


def wait_for_value(read: Callable[[], object], expected: object, *, ignoring: Errors = ()) -> None:
    """Waits up to 90 seconds until `read` returns `expected`. A failure shows the last value or ignored error."""
    deadline = time.monotonic() + 90
    while True:
        try:
            found = read()
        except ignoring as error:
            found = error
        if found == expected:
            return
        assert time.monotonic() < deadline, f"expected {expected!r}, found {found!r}"
        time.sleep(0.05)
