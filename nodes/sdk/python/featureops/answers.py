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


class Read(NamedTuple):
    kind: Kind
    flag: str
    default: object
    # The flattened context.
    fields: dict[str, Any]

    def details(self, answer: Mapping[str, Any]) -> FlagResolutionDetails[Any]:
        if "errorDetails" in answer:
            code = ErrorCode.__members__.get(answer.get("errorCode", ""), ErrorCode.GENERAL)
            raise OpenFeatureError(code, answer["errorDetails"])
        value = answer.get("value", self.default)
        # JSON does not tell 1 from 1.0.
        if self.kind == "float" and type(value) is int:
            value = float(value)
        elif self.kind == "integer" and type(value) is float and value.is_integer():
            value = int(value)
        if "value" in answer and type(value) not in TYPES[self.kind]:
            raise TypeMismatchError(f"expected {self.kind}, but the flag's value is {type(value).__name__}")
        reason = Reason.__members__.get(answer["reason"], Reason.UNKNOWN)
        return FlagResolutionDetails(
            value, reason=reason, variant=answer.get("variant"), flag_metadata=answer.get("metadata", {})
        )
