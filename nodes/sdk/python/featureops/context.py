"""Turns an evaluation context into JSON that a node accepts, in the same way for evaluations and events."""

import json
import math
from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from datetime import date
from decimal import Decimal
from enum import Enum
from numbers import Integral, Real
from typing import Any

from openfeature.evaluation_context import EvaluationContext

from .log import warn

RECEIPT = "featureopsReceipt"
EVENT_ID = "featureopsEventId"
IDS = ("targetingKey", "anonymousId")
MAX_ATTRIBUTES = 63
MAX_ATTRIBUTE_BYTES = 6_000
MAX_DEPTH = 32
# A node would round a larger whole number.
MAX_EXACT = 2**53 - 1

encode = json.JSONEncoder(allow_nan=False, ensure_ascii=False, sort_keys=True).encode
# Quicker, for a flattened context whose order does not matter.
_encode_unsorted = json.JSONEncoder(allow_nan=False, ensure_ascii=False, check_circular=False).encode


def text(value: object) -> str:
    if type(value) is str and value.isascii():
        return value
    # A lone surrogate becomes U+FFFD, as on a node.
    return str(value).encode("utf-16-le", errors="surrogatepass").decode("utf-16-le", errors="replace")


def key_text(key: object) -> str:
    """42, 42.0 and "42" are one user, as in JavaScript. None and NaN are nobody."""
    if isinstance(key, float):
        key = int(key) if key.is_integer() else _number(key)
    return "" if key is None else text(key)


def _id_flaw(key: object) -> str | None:
    """Why a node would take this value for nobody, although its text looks like an id."""
    if isinstance(key, bool | list | dict):
        return "must be text or a whole number"
    if not isinstance(key, float) or not math.isfinite(key):
        return None
    if abs(key) > MAX_EXACT:
        return "is a rounded number that may have lost digits: pass text or an int"
    return None if key.is_integer() else "is a number with a fraction: pass text or a whole number"


def _number(value: Real | Decimal | float) -> float | None:
    try:
        number = float(value)
    except (OverflowError, ValueError):
        return None
    return number if math.isfinite(number) else None


def _as_builtin(value: object) -> object:
    """NumPy's booleans and whole numbers, and a whole `Decimal`, as the built-in types, which keep every digit."""
    if isinstance(value, int):
        return value
    if getattr(getattr(value, "dtype", None), "kind", None) == "b" and getattr(value, "shape", None) == ():
        return bool(value)
    if isinstance(value, Decimal) and _number(value) is not None and value == value.to_integral_value():
        return int(value)
    # NumPy counts its durations as whole numbers, but only some convert.
    return int(value) if isinstance(value, Integral) and hasattr(value, "__index__") else value


def _plain(value: object, depth: int = 0) -> Any:
    """A number that JSON cannot hold becomes null, which rules treat as missing."""
    if depth > MAX_DEPTH:
        raise RecursionError
    if type(value) is str:
        return text(value)
    if type(value) is float:
        return value if math.isfinite(value) else None
    if isinstance(value, Enum):
        return _plain(value.value, depth + 1)
    value = _as_builtin(value)
    if value is None or isinstance(value, bool):
        return value
    if isinstance(value, int) and MAX_EXACT < abs(value) < 2**128:
        # Such a number is an id, and a node would round it.
        return str(value)
    if isinstance(value, Real | Decimal):
        number = _number(value)
        return value if number is not None and isinstance(value, int) else number
    if isinstance(value, date):
        return value.isoformat()
    if isinstance(value, Mapping):
        return {text(name): _plain(item, depth + 1) for name, item in value.items()}
    if isinstance(value, Sequence | AbstractSet) and not isinstance(value, str | bytes):
        return [_plain(item, depth + 1) for item in value]
    return text(value)


def flatten(context: EvaluationContext | None, more: Mapping[str, object] | None = None) -> dict[str, Any]:
    """The context as OFREP has it: its attributes, `more` attributes, and `targetingKey`."""
    context = context or EvaluationContext()
    given: dict[Any, Any] = {"targetingKey": context.targeting_key, **context.attributes}
    if more:
        given.update(more)
    fields: dict[str, Any] = {}
    for name, value in given.items():
        # Most attributes need no conversion.
        kind = type(value)
        if kind is str:
            is_plain = value and value.isascii()
        else:
            is_plain = (kind is bool or (kind is int and -MAX_EXACT <= value <= MAX_EXACT)) and name not in IDS
        if is_plain and type(name) is str and name.isascii():
            fields[name] = value
        elif (plain := _attribute(name, value)) is not None:
            fields[text(name)] = plain
    return fields


def _attribute(name: object, value: object) -> Any:
    flaw = _id_flaw(_as_builtin(value)) if name in IDS else None
    if flaw:
        warn(f"the {name} names no user: it {flaw}")
    try:
        # As on a node, rules still see a value that is no id.
        return (key_text(value) or None) if name in IDS and not flaw else _plain(value)
    except RecursionError:
        warn(f"attribute {name!r} is left out: it is nested too deeply")
        return None


def user_of(fields: Mapping[str, Any], name: str = "targetingKey") -> str | None:
    """An id in a flattened context, where every id is text."""
    key = fields.get(name)
    return key if isinstance(key, str) else None


def event_fields(context: EvaluationContext | None, properties: Mapping[str, object]) -> dict[str, Any]:
    """A tracked event's properties outrank the context's attributes, but cannot name another user."""
    return flatten(context, {name: value for name, value in properties.items() if name != "targetingKey"})


def reportable(fields: dict[str, Any]) -> str:
    """The attributes as JSON, without those for which a node would reject the event. The user's ids go first."""
    whole = _encode_unsorted(fields)
    # The sizes below add up to that of the whole.
    if len(fields) <= MAX_ATTRIBUTES and len(whole.encode()) <= MAX_ATTRIBUTE_BYTES:
        return whole

    kept: dict[str, Any] = {}
    room = MAX_ATTRIBUTE_BYTES
    for name in sorted(fields, key=lambda name: name not in IDS):
        size = len(encode({name: fields[name]}).encode())
        if size <= room and len(kept) < MAX_ATTRIBUTES:
            kept[name] = fields[name]
            room -= size
        else:
            warn(f"attribute {name!r} is not reported: the context is too large")
    return encode(kept)
