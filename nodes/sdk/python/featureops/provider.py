"""The OpenFeature provider: chooses where a flag is evaluated, and starts and stops the background work."""

import asyncio
import atexit
import os
import threading
import time
import weakref
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from functools import partial
from typing import Any, TypeVar

from openfeature.evaluation_context import EvaluationContext
from openfeature.event import ProviderEvent, ProviderEventDetails
from openfeature.exception import ProviderNotReadyError
from openfeature.flag_evaluation import FlagResolutionDetails, FlagValueType
from openfeature.hook import Hook
from openfeature.provider import AbstractProvider, FeatureProvider, Metadata
from openfeature.track import TrackingEventDetails

from .all_flags import all_answers
from .answers import Kind, Read, untyped_details
from .context import event_fields, flatten, text
from .failures import Unavailable
from .identity import HEADER, identity
from .in_process import InProcess
from .log import logger
from .nodes import CONNECTIONS, Nodes, parse_urls
from .process import Runtime, WorkerExit
from .remote import Remote
from .reporter import Reporter
from .rules import IS_ASSIGNMENT
from .rules_file import RulesFile
from .snapshot import Snapshot
from .start import Start
from .status import ERROR, READY, Status, renew_lock
from .sync import Sync
from .usage import Usage

# How long a start waits for a server to check the token and the environment.
CHECK_SECONDS = 2

T = TypeVar("T")
Object = Sequence[FlagValueType] | Mapping[str, FlagValueType]

_providers: "weakref.WeakSet[FeatureOpsProvider]" = weakref.WeakSet()


def _after_fork() -> None:
    for provider in list(_providers):
        provider._adopt()


def _at_worker_exit() -> None:
    for provider in list(_providers):
        provider._exit(exiting=False)


_worker_exit = WorkerExit(_at_worker_exit)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


def _in_asyncio() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


class FeatureOpsProvider(AbstractProvider):
    """Evaluates flags on featureops nodes and sends `client.track` calls to them.

    `url` is one address, or several in a list or separated by commas. They are tried in turn.
    `in_process` evaluates here, on rules that follow the nodes.
    `timeout` limits an evaluation, the first load of the rules and the flush at exit, in seconds.
    `cache_bytes` limits the last known values, which are served while no node answers.
    `rules_file` keeps the latest rules, for a start while no node answers.
    `app_name` is the name under which servers list this application. The default is `OTEL_SERVICE_NAME`.

    The start fails if a server refuses the token or does not know the environment.
    """

    def __init__(
        self,
        url: str | Sequence[str] = "http://localhost:7400",
        *,
        token: str | None = None,
        environment: str | None = None,
        in_process: bool = False,
        timeout: float = 5,
        max_queue: int = 10_000,
        cache_bytes: int = 16 << 20,
        rules_file: str | os.PathLike[str] | None = None,
        app_name: str | None = None,
    ) -> None:
        super().__init__()
        urls = parse_urls(url)
        headers = {HEADER: identity(app_name, is_in_process=in_process)}
        if token:
            headers["authorization"] = f"Bearer {token.strip()}"
        if environment:
            headers["flagd-selector"] = f"source={environment}"
        self._timeout = timeout
        self._status = Status(self.emit)
        self._reporter = Reporter(Nodes(urls, headers), environment or "", max_queue, timeout)
        self._usage = Usage(self._reporter)
        file = RulesFile(rules_file, environment or "", (token or "").strip()) if rules_file else None
        self._sync = Sync(Nodes(urls, headers), file, self._status.flags_changed)
        refresh = None if in_process else self._sync.refresh
        self._remote = Remote(
            Nodes(urls, headers), self._status, self._reporter, timeout, cache_bytes, self._held, refresh
        )
        self._in_process = (
            InProcess(self._sync, self._status, timeout, self._remote.stream_hung) if in_process else None
        )
        self._start: Start | None = None
        self._pool = ThreadPoolExecutor(CONNECTIONS, "featureops")
        self._lock = threading.Lock()
        self._is_open = self._is_initializing = False
        self._runtime = self._adopting = Runtime.current()
        _providers.add(self)

    @property
    def dropped(self) -> int:
        """Events lost to a full queue, invalid input or a rejection. Each cause is logged once."""
        self._adopt()
        return self._reporter.dropped

    def flush(self, timeout: float = 5) -> bool:
        """Waits until a node has answered for every earlier event.

        Returns False on timeout, or if an event was dropped since the previous flush.
        """
        self._adopt()
        return self._reporter.flush(timeout)

    async def flush_async(self, timeout: float = 5) -> bool:
        """`flush` without blocking the event loop."""
        return await asyncio.to_thread(self.flush, timeout)

    def bootstrap(self, context: EvaluationContext) -> dict[str, Any]:
        """A user's flags that are marked for clients, as JSON for `bootstrapClient` in the page.

        While no node answers, they come from the provider's rules. The page can read the whole context too.
        """
        self._open()
        fields = flatten(context)
        flags = self._remote.client_flags(fields)
        if flags is None and (held := self._held()):
            flags = self._remote.client_flags_from(held, fields)
        return {"context": fields} | ({} if flags is None else {"flags": flags})

    def all_flags(self, context: EvaluationContext | None = None) -> dict[str, FlagResolutionDetails[Any]]:
        """All of a user's flags by key. It enrolls nobody, and does not count as a read of any flag.

        The value is None where a read would get its fallback value, and `error_code` says if that is for an error.
        While no node answers, the flags come from the provider's rules. Without rules it raises `GeneralError`.
        """
        self._open()
        fields = flatten(context)
        answers = all_answers(fields, self._remote, self._held, is_in_process=self._in_process is not None)
        return {key: untyped_details(answer) for key, answer in answers.items()}

    def track(
        self,
        tracking_event_name: str,
        evaluation_context: EvaluationContext | None = None,
        tracking_event_details: TrackingEventDetails | None = None,
    ) -> None:
        try:
            self._open()
            details = tracking_event_details or TrackingEventDetails()
            fields = event_fields(evaluation_context, details.attributes)
            self._reporter.track(tracking_event_name, fields, details.value)
        except Exception as error:  # noqa: BLE001 - OpenFeature passes errors of `track` on to the application.
            self._reporter.drop(1, f"tracking failed with {type(error).__name__}")

    def get_metadata(self) -> Metadata:
        return Metadata(name="featureops")

    def get_provider_hooks(self) -> list[Hook]:
        # OpenFeature asks for these even while it takes the provider for not ready.
        self._adopt()
        if start := self._start:
            start.wait(2 * CHECK_SECONDS)
            self._start = None
        return []

    def attach(self, on_emit: Callable[[FeatureProvider, ProviderEvent, ProviderEventDetails], None]) -> None:
        super().attach(on_emit)
        self._adopt()
        self._is_initializing = True
        self._start = None if self._in_process else Start()

    def initialize(self, evaluation_context: EvaluationContext) -> None:
        self._adopt()
        self._status.starting()
        event = READY
        try:
            self._open()
            event = ERROR
            if self._in_process:
                self._in_process.wait()
            else:
                self._check()
            event = READY
        except ProviderNotReadyError as error:
            # After `set_provider`, nobody gets the exception.
            logger.warning("featureops: %s", error.error_message)
            raise
        finally:
            self._status.started(event)
            self._is_initializing = False
            if start := self._start:
                start.finish()

    def shutdown(self) -> None:
        self._adopt()
        with self._lock:
            self._is_open = False
            atexit.unregister(self._exit)
            if self._in_process:
                self._in_process.stop()
        self._sync.stop()
        self._remote.stop()
        self._reporter.close(self._timeout)

    def _check(self) -> None:
        """Raises only for a refusal. A token that may only track is not refused until it evaluates."""
        timeout = min(self._timeout, CHECK_SECONDS)
        try:
            stamp = self._remote.check(timeout)
        except Unavailable as error:
            if error.refusal == 403 and self._reporter.may_track(timeout):
                return
            self._remote.failed(error)
            if error.refusal:
                raise ProviderNotReadyError(f"the server refuses this provider ({error}); retrying") from None
        else:
            self._remote.answered(stamp)
            if self._sync.file:
                self._sync.refresh(stamp.url)

    def _held(self) -> Snapshot | None:
        return self._sync.snapshot

    def _open(self) -> None:
        """Any use opens the provider, because OpenFeature may shut it down in a thread after it was set again."""
        self._adopt()
        _worker_exit.watch()
        if not self._is_open:
            with self._lock:
                self._is_open = True
                atexit.unregister(self._exit)
                atexit.register(self._exit)
                if self._in_process:
                    self._in_process.start()

    def _exit(self, *, exiting: bool = True) -> None:
        # A child that never used the provider still has its parent's queue.
        if self._runtime.pid == os.getpid():
            self._reporter.close(self._timeout, exiting=exiting)

    def _adopt(self) -> None:
        """Renews threads, locks and connections if they belong to another runtime.

        Each use checks this, because uWSGI forks without Python's hooks, and gunicorn lets gevent patch after them.
        """
        if self._runtime.is_current():
            return
        runtime = Runtime.current()
        with runtime.lock():
            if runtime == self._adopting:
                return
            self._adopting = runtime
            try:
                self._lock, self._pool = threading.Lock(), ThreadPoolExecutor(CONNECTIONS, "featureops")
                self._start = None
                self._sync.reset()
                if runtime.pid == self._runtime.pid:
                    self._after_patch()
                else:
                    self._after_fork()
                self._status.release()
            finally:
                self._runtime = runtime

    def _after_patch(self) -> None:
        """Unlike after a fork, the earlier threads still run, and the queue is this process's to send."""
        self._reporter.after_patch()
        self._remote.after_patch()
        if self._in_process:
            self._in_process.after_patch()

    def _after_fork(self) -> None:
        renew_lock()
        self._reporter.reset()
        self._remote.after_fork()
        if self._is_initializing:
            # OpenFeature's thread that would have announced the provider exists only in the parent.
            self._status.assume_unknown()
        if self._in_process:
            self._in_process.after_fork()
        if self._is_initializing:
            self._open()
            if not self._in_process:
                self._status.announce()

    def _resolve(
        self, kind: Kind, flag: str, default: T, context: EvaluationContext | None, queued_at: float | None = None
    ) -> FlagResolutionDetails[T]:
        read = Read(kind, text(flag), default, flatten(context))
        if details := self._resolve_here(read):
            return details
        deadline = (queued_at or time.monotonic()) + self._timeout
        return self._remote.resolve(read, deadline)

    def _resolve_here(self, read: Read) -> FlagResolutionDetails[Any] | None:
        """None if it takes a node."""
        self._open()
        self._status.release()
        in_process = self._in_process
        if in_process and in_process.is_catching_up and not _in_asyncio():
            in_process.catch_up()
        if in_process and (held := in_process.sync.snapshot):
            if newer := self._remote.newer_than(read.flag, held):
                return self._usage.from_memory(read, newer, held.rules)
            answer = held.answer(read.flag, read.fields)
            if answer and answer.get(IS_ASSIGNMENT):
                # A sign-in takes a moment to reach the user sets.
                if self._remote.assignments.contradicts(read, answer["variant"], held.rules):
                    return None
                self._remote.assignments.note_from_rules(read, answer["variant"], held.rules)
            if answer:
                return self._usage.from_rules(read, answer, held.rules, held.version)
            return self._remote.reuse(read, held)
        if in_process:
            self._reporter.counted(read.flag, None, read.fields)
            raise ProviderNotReadyError(f"the flags are not loaded yet ({in_process.problem})")
        return None

    async def _resolve_async(
        self, kind: Kind, flag: str, default: T, context: EvaluationContext | None
    ) -> FlagResolutionDetails[T]:
        """Requests wait in a pool of their own, so that a node that hangs cannot exhaust the loop's default one."""
        self._adopt()
        if not _in_asyncio():
            return self._resolve(kind, flag, default, context)
        if self._in_process:
            read = Read(kind, text(flag), default, flatten(context))
            if details := self._resolve_here(read):
                return details
        call = partial(self._resolve, kind, flag, default, context, time.monotonic())
        return await asyncio.get_running_loop().run_in_executor(self._pool, copy_context().run, call)

    def resolve_boolean_details(
        self, flag_key: str, default_value: bool, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[bool]:
        return self._resolve("boolean", flag_key, default_value, evaluation_context)

    async def resolve_boolean_details_async(
        self, flag_key: str, default_value: bool, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[bool]:
        return await self._resolve_async("boolean", flag_key, default_value, evaluation_context)

    def resolve_string_details(
        self, flag_key: str, default_value: str, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[str]:
        return self._resolve("string", flag_key, default_value, evaluation_context)

    async def resolve_string_details_async(
        self, flag_key: str, default_value: str, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[str]:
        return await self._resolve_async("string", flag_key, default_value, evaluation_context)

    def resolve_integer_details(
        self, flag_key: str, default_value: int, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[int]:
        return self._resolve("integer", flag_key, default_value, evaluation_context)

    async def resolve_integer_details_async(
        self, flag_key: str, default_value: int, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[int]:
        return await self._resolve_async("integer", flag_key, default_value, evaluation_context)

    def resolve_float_details(
        self, flag_key: str, default_value: float, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[float]:
        return self._resolve("float", flag_key, default_value, evaluation_context)

    async def resolve_float_details_async(
        self, flag_key: str, default_value: float, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[float]:
        return await self._resolve_async("float", flag_key, default_value, evaluation_context)

    def resolve_object_details(
        self, flag_key: str, default_value: Object, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[Object]:
        return self._resolve("object", flag_key, default_value, evaluation_context)

    async def resolve_object_details_async(
        self, flag_key: str, default_value: Object, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[Object]:
        return await self._resolve_async("object", flag_key, default_value, evaluation_context)
