"""Delegates evaluation to an official provider, and reports what that provider cannot."""

import atexit
import json
import math
import os
import weakref
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from datetime import date
from decimal import Decimal
from functools import partial
from typing import TypeVar

from openfeature.contrib.provider.ofrep import OFREPProvider
from openfeature.evaluation_context import EvaluationContext
from openfeature.event import ProviderEvent, ProviderEventDetails
from openfeature.flag_evaluation import FlagResolutionDetails, FlagValueType
from openfeature.hook import Hook
from openfeature.provider import AbstractProvider, FeatureProvider, Metadata
from openfeature.track import TrackingEventDetails
from requests import Response

from .reporter import Reporter

T = TypeVar("T")
Object = Sequence[FlagValueType] | Mapping[str, FlagValueType]
MAX_ATTRIBUTES = 63
MAX_ATTRIBUTE_BYTES = 6_000

_providers: "weakref.WeakSet[FeatureOpsProvider]" = weakref.WeakSet()


def _after_fork() -> None:
    for provider in _providers:
        provider._reporter.reset()
        for evaluator in (provider._evaluator, provider._floats):
            if isinstance(evaluator, OFREPProvider):
                # A connection shared with the parent would mix up their responses.
                evaluator.session.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


def _plain(value: object) -> object:
    if isinstance(value, date):
        return value.isoformat()
    return float(value) if isinstance(value, Decimal) else str(value)


_encoder = json.JSONEncoder(allow_nan=False, ensure_ascii=False, default=_plain)


def _encode(value: object) -> str:
    # The server would reject a whole batch for one lone surrogate.
    return _encoder.encode(value).encode(errors="replace").decode()


def _reading_floats(provider: OFREPProvider) -> OFREPProvider:
    """The server writes 1.0 as `1`, which the official provider would reject as the value of a float flag."""

    def parse_floats(response: Response, **_options: object) -> None:
        vars(response)["json"] = partial(json.loads, response.content, parse_int=float)

    provider.session.hooks["response"].append(parse_floats)
    return provider


class FeatureOpsProvider(AbstractProvider):
    """Evaluates flags on a featureops node and sends `client.track` calls to it.

    `local` takes a provider that evaluates in process; its evaluations are then reported as usage and exposures.
    `timeout` limits an evaluation and the flush at exit, in seconds.
    """

    def __init__(
        self,
        url: str = "http://localhost:7400",
        *,
        token: str | None = None,
        environment: str | None = None,
        local: FeatureProvider | None = None,
        timeout: float = 5,
        max_queue: int = 10_000,
    ) -> None:
        super().__init__()
        if not url.startswith(("http://", "https://")):
            raise ValueError(f"url {url!r} must start with http:// or https://")
        headers = {"authorization": f"Bearer {token.strip()}"} if token else {}
        if environment:
            headers["flagd-selector"] = f"source={environment}"
        remote = partial(OFREPProvider, url, headers_factory=lambda: headers, timeout=timeout)
        self._evaluator = local or remote()
        self._floats = local or _reading_floats(remote())
        self._is_local = local is not None
        self._timeout = timeout
        self._reporter = Reporter(url, environment or "production", headers, max_queue)
        _providers.add(self)
        atexit.register(self._reporter.close, timeout)

    @property
    def dropped(self) -> int:
        """Events lost to a full queue, invalid input or a rejection. Each cause is logged once."""
        return self._reporter.dropped

    def flush(self, timeout: float = 5) -> bool:
        """Waits until the server has answered for every earlier event. Returns False on timeout."""
        return self._reporter.flush(timeout)

    def track(
        self,
        tracking_event_name: str,
        evaluation_context: EvaluationContext | None = None,
        tracking_event_details: TrackingEventDetails | None = None,
    ) -> None:
        context = evaluation_context or EvaluationContext()
        details = tracking_event_details or TrackingEventDetails()
        metric, unit = str(tracking_event_name), str(context.targeting_key or "")
        try:
            value = None if details.value is None else float(details.value)
        except (TypeError, ValueError, OverflowError):
            value = math.nan
        if value is not None and not math.isfinite(value):
            self._reporter.drop(1, f"the value of {metric!r} must be a finite number")
        elif not 0 < len(unit) <= 1_024:
            self._reporter.drop(1, f"tracking {metric!r} needs a targeting key of 1 to 1,024 characters")
        else:
            attributes = self._sendable({**context.attributes, **details.attributes})
            outcome = {"metric": metric[:1_024], "unit": unit, "value": value, "attributes": attributes}
            self._reporter.add("outcomes", _encode(outcome))

    def _sendable(self, attributes: Mapping[str, object]) -> dict[str, object]:
        """Leaves out the attributes for which the server would reject the event."""
        kept: dict[str, object] = {}
        room = MAX_ATTRIBUTE_BYTES
        for name, value in attributes.items():
            try:
                size = len(_encode({name: value}).encode())
            except (TypeError, ValueError, RecursionError):
                size = room + 1
            if size <= room and len(kept) < MAX_ATTRIBUTES:
                kept[name] = value
                room -= size
            else:
                self._reporter.warn(f"attribute {name!r} is not reported: it is too large or not valid JSON")
        return kept

    def _resolve(
        self,
        resolve: Callable[[str, T, EvaluationContext | None], FlagResolutionDetails[T]],
        flag: str,
        default: T,
        context: EvaluationContext | None,
    ) -> FlagResolutionDetails[T]:
        if context and not self._is_local:
            # OpenFeature allows dates in a context, but the official provider cannot encode them.
            context = replace(context, attributes=json.loads(_encode(dict(context.attributes))))
        variant = None
        try:
            details = resolve(flag, default, context)
            variant = None if details.error_code else details.variant
            return details
        finally:
            if self._is_local:
                attributes = {"targetingKey": context.targeting_key, **context.attributes} if context else {}
                # A receipt would mark the value as one that a node evaluated.
                attributes.pop("featureopsReceipt", None)
                event = {"flag": str(flag)[:1_024], "variant": variant or "", "context": self._sendable(attributes)}
                self._reporter.add("evaluations", _encode(event))

    def get_metadata(self) -> Metadata:
        return Metadata(name="featureops")

    def get_provider_hooks(self) -> list[Hook]:
        return self._evaluator.get_provider_hooks()

    def initialize(self, evaluation_context: EvaluationContext) -> None:
        self._evaluator.attach(self._forward)
        self._evaluator.initialize(evaluation_context)

    def _forward(self, _source: FeatureProvider, event: ProviderEvent, details: ProviderEventDetails) -> None:
        self.emit(event, details)

    def shutdown(self) -> None:
        self._reporter.close(self._timeout)
        atexit.unregister(self._reporter.close)
        self._evaluator.shutdown()

    def resolve_boolean_details(
        self, flag_key: str, default_value: bool, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[bool]:
        return self._resolve(self._evaluator.resolve_boolean_details, flag_key, default_value, evaluation_context)

    def resolve_string_details(
        self, flag_key: str, default_value: str, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[str]:
        return self._resolve(self._evaluator.resolve_string_details, flag_key, default_value, evaluation_context)

    def resolve_integer_details(
        self, flag_key: str, default_value: int, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[int]:
        return self._resolve(self._evaluator.resolve_integer_details, flag_key, default_value, evaluation_context)

    def resolve_float_details(
        self, flag_key: str, default_value: float, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[float]:
        return self._resolve(self._floats.resolve_float_details, flag_key, default_value, evaluation_context)

    def resolve_object_details(
        self, flag_key: str, default_value: Object, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[Object]:
        return self._resolve(self._evaluator.resolve_object_details, flag_key, default_value, evaluation_context)
