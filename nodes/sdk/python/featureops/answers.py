"""One read of a flag, and how an OFREP answer becomes its result."""

from collections.abc import Mapping
from typing import Any, Literal, NamedTuple

from openfeature.exception import ErrorCode, OpenFeatureError, TypeMismatchError
from openfeature.flag_evaluation import FlagResolutionDetails, Reason

Kind = Literal["boolean", "string", "integer", "float", "object"]
TYPES: dict[Kind, tuple[type, ...]] = {
    "boolean": (bool,),
    "string": (str,),
    "integer": (int,),
    "float": (float,),
    "object": (dict, list),
}
REASONS = dict(Reason.__members__)
# In an answer's metadata: a node's lookup in Redis failed. STALE means that it used expired attributes.
FEATURE_STORE = "featureopsFeatureStore"
# A rule could not be checked, so the answer enrolls nobody.
UNAVAILABLE = "UNAVAILABLE"


def is_unchecked(answer: Mapping[str, Any]) -> bool:
    return bool((metadata := answer.get("metadata")) and metadata.get(FEATURE_STORE) == UNAVAILABLE)


def _error_code(answer: Mapping[str, Any]) -> ErrorCode:
    return ErrorCode.__members__.get(answer.get("errorCode", ""), ErrorCode.GENERAL)


def _details(value: Any, answer: Mapping[str, Any]) -> FlagResolutionDetails[Any]:
    reason = REASONS.get(answer["reason"]) or Reason.UNKNOWN
    metadata = answer.get("metadata") or {}
    return FlagResolutionDetails(value, reason=reason, variant=answer.get("variant"), flag_metadata=metadata)


def untyped_details(answer: Mapping[str, Any]) -> FlagResolutionDetails[Any]:
    """For a caller that named no type and no fallback value. The value is None where the answer has none."""
    if "errorDetails" in answer:
        return FlagResolutionDetails(None, _error_code(answer), answer["errorDetails"], Reason.ERROR)
    return _details(answer.get("value"), answer)


class Read(NamedTuple):
    kind: Kind
    flag: str
    default: object
    # The flattened context.
    fields: dict[str, Any]

    def details(self, answer: Mapping[str, Any]) -> FlagResolutionDetails[Any]:
        if "errorDetails" in answer:
            raise OpenFeatureError(_error_code(answer), answer["errorDetails"])
        value = answer.get("value", self.default)
        if type(value) not in TYPES[self.kind]:
            # JSON does not tell 1 from 1.0.
            if self.kind == "float" and type(value) is int:
                value = float(value)
            elif self.kind == "integer" and type(value) is float and value.is_integer():
                value = int(value)
            elif "value" in answer:
                raise TypeMismatchError(f"expected {self.kind}, but the flag's value is {type(value).__name__}")
        return _details(value, answer)
