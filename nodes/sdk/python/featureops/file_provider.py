"""The provider for an application's tests: real rules from a file, without a server."""

import json
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import MappingProxyType
from typing import Any, NamedTuple, TypeVar

from openfeature.evaluation_context import EvaluationContext
from openfeature.exception import GeneralError
from openfeature.flag_evaluation import FlagResolutionDetails, FlagValueType
from openfeature.provider import AbstractProvider, Metadata
from openfeature.track import TrackingEventDetails

from .answers import Kind, Read, untyped_details
from .assignments import Assignments
from .context import EVENT_ID, event_fields, flatten, text, user_of
from .rules_file import TEST_FORMAT, from_test_file

T = TypeVar("T")
Object = Sequence[FlagValueType] | Mapping[str, FlagValueType]


class _Tracked(NamedTuple):
    name: str
    user: str | None
    value: float | None


class TrackedEvent(_Tracked):
    """Equals the tuple of its name, user and value."""

    # What metrics can filter on: the attributes of the context and of the event's details.
    properties: Mapping[str, Any] = MappingProxyType({})


class FeatureOpsFileProvider(AbstractProvider):
    """Serves the flags in a file from `featureops flag export --for-tests`, as a node would to users who are new to it.

    It sends nothing. `tracked` lists the events that the application has tracked.
    """

    def __init__(self, path: str | os.PathLike[str]) -> None:
        super().__init__()
        saved = json.loads(Path(path).read_bytes())
        if not isinstance(saved, dict) or saved.get("format") != TEST_FORMAT:
            raise ValueError(f"{path} is no file for tests; write it with `featureops flag export --for-tests`")
        self._snapshot = from_test_file(saved)
        self._assignments = Assignments()
        self.tracked: list[TrackedEvent] = []

    def get_metadata(self) -> Metadata:
        return Metadata(name="featureops")

    def track(
        self,
        tracking_event_name: str,
        evaluation_context: EvaluationContext | None = None,
        tracking_event_details: TrackingEventDetails | None = None,
    ) -> None:
        details = tracking_event_details or TrackingEventDetails()
        fields = event_fields(evaluation_context, details.attributes)
        fields.pop(EVENT_ID, None)
        event = TrackedEvent(tracking_event_name, user_of(fields), details.value)
        fields.pop("targetingKey", None)
        event.properties = fields
        self.tracked.append(event)

    def all_flags(self, context: EvaluationContext | None = None) -> dict[str, FlagResolutionDetails[Any]]:
        """All of a user's flags by key, as `FeatureOpsProvider.all_flags` gives them."""
        fields = flatten(context)
        reads = (Read("object", key, None, fields) for key in self._snapshot.rules.flag_keys)
        return {read.flag: untyped_details(self._answer(read, is_served=False)) for read in reads}

    def _answer(self, read: Read, *, is_served: bool) -> dict[str, Any]:
        answer = self._snapshot.answer(read.flag, read.fields, approximate=True)
        if answer is None:
            cause = "the file lacks a list, or it has a rare flagd operator"
            return {"errorDetails": f"only a node can evaluate {read.flag!r}: {cause}"}
        return self._assignments.keep(read, answer, self._snapshot.rules, is_guess=True, is_served=is_served)

    def _resolve(
        self, kind: Kind, flag: str, default: T, context: EvaluationContext | None
    ) -> FlagResolutionDetails[Any]:
        read = Read(kind, text(flag), default, flatten(context))
        answer = self._answer(read, is_served=True)
        if "errorDetails" in answer and "errorCode" not in answer:
            raise GeneralError(answer["errorDetails"])
        return read.details(answer)

    def resolve_boolean_details(
        self, flag_key: str, default_value: bool, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[bool]:
        return self._resolve("boolean", flag_key, default_value, evaluation_context)

    def resolve_string_details(
        self, flag_key: str, default_value: str, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[str]:
        return self._resolve("string", flag_key, default_value, evaluation_context)

    def resolve_integer_details(
        self, flag_key: str, default_value: int, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[int]:
        return self._resolve("integer", flag_key, default_value, evaluation_context)

    def resolve_float_details(
        self, flag_key: str, default_value: float, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[float]:
        return self._resolve("float", flag_key, default_value, evaluation_context)

    def resolve_object_details(
        self, flag_key: str, default_value: Object, evaluation_context: EvaluationContext | None = None
    ) -> FlagResolutionDetails[Object]:
        return self._resolve("object", flag_key, default_value, evaluation_context)
