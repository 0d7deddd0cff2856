"""Notices that the process was forked or patched by gevent, and that a worker ends without running `atexit`."""

import os
import sys
import threading
from collections.abc import Callable
from typing import Any, NamedTuple


def is_uwsgi_loader() -> bool:
    """Whether uWSGI has yet to fork its workers from this process, in which no background thread may run.

    uWSGI does not reset the interpreter's lock, so a worker hangs for good if a thread was waiting for it at the fork.
    """
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "worker_id"):
        return False
    return uwsgi.worker_id() == 0 and uwsgi.masterpid() in (0, os.getpid())


class Runtime(NamedTuple):
    """Threads, locks and connections work only in the runtime that made them."""

    pid: int
    # gevent replaces this function when it turns threads into greenlets.
    get_ident: Callable[[], int]
    # Without a master, uWSGI's loader becomes the first worker.
    is_loader: bool

    @classmethod
    def current(cls) -> "Runtime":
        return cls(os.getpid(), threading.get_ident, is_uwsgi_loader())

    def is_current(self) -> bool:
        """Each read asks this, so it builds nothing."""
        pid, get_ident, is_loader = self
        return pid == os.getpid() and get_ident is threading.get_ident and is_loader == is_uwsgi_loader()

    def lock(self) -> "threading.RLock":
        """A lock that was made in this runtime, so that no thread of an earlier one can hold it."""
        return _locks.setdefault(self, threading.RLock())


_locks: "dict[Runtime, threading.RLock]" = {}


class WorkerExit:
    """Calls `on_exit` at the end of a child of `multiprocessing` or Celery. Both leave through `os._exit`."""

    def __init__(self, on_exit: Callable[[], None]) -> None:
        self._on_exit = on_exit
        self._pid = 0
        self._finalizer: Any = None
        self._knows_celery = False

    def watch(self) -> None:
        """Call this on each use: either library may be imported late, and a new child discards its finalizers."""
        util, signals = sys.modules.get("multiprocessing.util"), sys.modules.get("celery.signals")
        if util is None and signals is None:
            return
        # A module that another thread is still importing may lack these names.
        finalize, shutdown = getattr(util, "Finalize", None), getattr(signals, "worker_process_shutdown", None)
        if finalize and not (self._pid == os.getpid() and self._finalizer.still_active()):
            self._finalizer, self._pid = finalize(None, self._on_exit, exitpriority=0), os.getpid()
        if shutdown and not self._knows_celery:
            self._knows_celery = True
            shutdown.connect(self._on_signal)

    def _on_signal(self, **_details: object) -> None:
        self._on_exit()
