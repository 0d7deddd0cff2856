"""Reads the processor time of another process."""

import time


def processor_seconds(pid: int) -> float:
    """Includes its ended threads, and counts nanoseconds. The clock's id is that of Linux's `clock_getcpuclockid`."""
    return time.clock_gettime((~pid << 3) | 2)
