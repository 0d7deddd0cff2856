"""Reads a context's values as a node does. Types never convert unless a rule asks for it."""

import re
from datetime import datetime, timezone
from decimal import Decimal
from typing import Any

MAX_SAFE_INTEGER = 2**53 - 1
MAX_ID_BYTES = 1_024
# Larger Unix times are milliseconds.
MAX_UNIX_SECONDS = 1e11
MAX_TIME_LENGTH = 64
WHOLE_NUMBER = re.compile(r"-?[1-9][0-9]*")
DECIMAL_NUMBER = re.compile(r"[+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]+)?")
TIME = re.compile(
    r"(?P<year>\d{4}|\+\d{5,}|-\d{4,})-(?P<month>\d\d)-(?P<day>\d\d)"
    r"(?:[Tt ](?P<hour>\d\d):(?P<minute>\d\d):(?P<second>[0-5]\d|60)(?:\.(?P<fraction>\d+))?"
    r"(?: ?(?:[Zz]|(?P<sign>[+-])(?P<offset_hours>[01]\d|2[0-3])(?::?(?P<offset_minutes>[0-5]\d))?))?)?",
    re.ASCII,
)


class Inexact(Exception):
    """Only a node can tell the answer."""


def is_number(value: object) -> bool:
    return type(value) in (int, float)


def is_long_id(value: object) -> bool:
    """Whether this is a whole number that a context holds as text, because a double would round it."""
    return isinstance(value, str) and bool(WHOLE_NUMBER.fullmatch(value)) and abs(float(value)) > MAX_SAFE_INTEGER


def value_at(fields: Any, path: str) -> Any:
    """The value at a dotted path, or None. A path leads only through objects."""
    for key in path.split("."):
        fields = fields.get(key) if isinstance(fields, dict) else None
    return fields


def id_text(value: Any) -> str | None:
    """A whole number's digits, or a text of 1 to 1,024 bytes. Any other value identifies nobody."""
    if isinstance(value, str):
        return value if 0 < len(value.encode()) <= MAX_ID_BYTES else None
    is_whole = is_number(value) and value % 1 == 0 and abs(value) <= MAX_SAFE_INTEGER
    return str(int(value)) if is_whole else None


def converted(value: Any) -> Any:
    """A text as the number that it spells, and a number or a boolean as text. None for anything else."""
    if isinstance(value, bool):
        return str(value).lower()
    if is_number(value):
        return format(Decimal(repr(float(value))), "f").removesuffix(".0")
    if isinstance(value, str) and DECIMAL_NUMBER.fullmatch(value):
        number = float(value)
        return number if abs(number) != float("inf") else None
    return None


def unix_ms(value: Any) -> int | None:
    """The time of a number of Unix seconds or milliseconds, or of a text as in RFC 3339."""
    if is_number(value):
        return int(value * 1_000.0 if value < MAX_UNIX_SECONDS else value)
    found = TIME.fullmatch(value) if isinstance(value, str) and len(value) <= MAX_TIME_LENGTH else None
    if not found:
        return None
    if not 1 <= int(found["year"]) <= 9_999:
        raise Inexact

    def part(name: str) -> int:
        return int(found[name] or 0)

    try:
        day = datetime(part("year"), part("month"), part("day"), tzinfo=timezone.utc)
        # A leap second counts as the second before it.
        moment = day.replace(hour=part("hour"), minute=part("minute"), second=min(part("second"), 59))
    except ValueError:
        return None
    offset_seconds = (part("offset_hours") * 60 + part("offset_minutes")) * (-60 if found["sign"] == "-" else 60)
    milliseconds = int((found["fraction"] or "").ljust(3, "0")[:3])
    return (int(moment.timestamp()) - offset_seconds) * 1_000 + milliseconds
