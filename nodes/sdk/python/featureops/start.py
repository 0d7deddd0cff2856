"""Lets an evaluation wait for a remote provider's start.

`set_provider` starts a provider in a thread, and OpenFeature serves code defaults until that ends. Without this wait,
a program that evaluates right away would get them for as long as the check of its token takes.
"""

import threading


class Start:
    def __init__(self) -> None:
        self._caller = threading.get_ident()
        self._finished = threading.Event()
        self._thread: threading.Thread | None = None

    def finish(self) -> None:
        if threading.get_ident() != self._caller:
            self._thread = threading.current_thread()
        self._finished.set()

    def wait(self, timeout: float) -> None:
        # OpenFeature's thread ends once it has announced the result.
        if self._finished.wait(timeout) and self._thread and self._thread is not threading.current_thread():
            self._thread.join(timeout)
