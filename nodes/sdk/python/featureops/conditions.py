"""Evaluates one condition of a native rule, which a node sends with its values already parsed.

For example: {"attribute": "email", "test": "endsWith", "values": ["@acme.example"], "lowercase": true}
"""

import ipaddress
import operator
import re
import time
from collections.abc import Callable, Mapping
from typing import Any

from .patterns import Pattern
from .values import MAX_UNIX_SECONDS, Inexact, converted, is_long_id, is_number, unix_ms, value_at
from .vendor_buckets import position
from .versions import compare_versions

# Takes the value of an attribute, or None if it is missing.
Test = Callable[[Any], bool]
ORDERS = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
DAY_SECONDS = 86_400
DAY = re.compile(r"(\d{4})-(\d\d)-(\d\d)", re.ASCII)
# Three numbers without a label, and a fourth, as on .NET and Windows.
WITH_REVISION = re.compile(r"([^.+-]*\.[^.+-]*\.[^.+-]*)\.([0-9]{1,40})")
NUMBERS = re.compile(r"[^+-]*")
LEADING_ZEROS = re.compile(r"(?<![0-9])0+(?=[0-9])")


def _comparable(value: Any) -> object:
    """Keeps True apart from 1. Lists and objects equal nothing."""
    if isinstance(value, str):
        return value
    if isinstance(value, bool):
        return (value,)
    return float(value) if is_number(value) else None


def _is_in(values: list[Any]) -> Test:
    wanted = frozenset(map(_comparable, values))
    return lambda value: (value if type(value) is str else _comparable(value)) in wanted


def _contains(values: list[Any]) -> Test:
    is_wanted = _is_in(values)
    parts = [part for part in values if isinstance(part, str)]

    def holds(value: Any) -> bool:
        if isinstance(value, list):
            return any(map(is_wanted, value))
        return isinstance(value, str) and any(part in value for part in parts)

    return holds


def _of_text(holds: Callable[[str], bool]) -> Test:
    return lambda value: isinstance(value, str) and holds(value)


def _without_leading_zeros(version: str) -> str:
    """2027.01.0 as 2027.1.0. A prerelease and build metadata stay as they are."""
    return NUMBERS.sub(lambda numbers: LEADING_ZEROS.sub("", numbers[0]), version, count=1)


def _without_revision(version: str) -> tuple[str, int]:
    found = WITH_REVISION.fullmatch(version)
    return (found[1], int(found[2])) if found and int(found[2]) < 2**64 else (version, 0)


def _compare_version(text: str, sign: str, bound: str) -> bool:
    version, revision = _without_revision(_without_leading_zeros(text))
    bound_version, bound_revision = _without_revision(bound)
    if compare_versions(version, "=", bound_version):
        return bool(ORDERS[sign](revision, bound_revision))
    return bool(compare_versions(version, sign, bound_version))


def _compare_day(value: Any, sign: str, day: int, first_second: int) -> bool:
    """A text's own time zone decides its day. A number is a Unix time, whose day is that in UTC."""
    if is_number(value):
        unit = 1 if value < MAX_UNIX_SECONDS else 1_000
        days_later = (value >= first_second * unit) + (value >= (first_second + DAY_SECONDS) * unit) - 1
        return bool(ORDERS[sign](days_later, 0))
    found = DAY.match(value) if isinstance(value, str) else None
    return bool(found and ORDERS[sign](int("".join(found.groups())), day))


def _is_in_network(text: str, networks: list[list[Any]]) -> bool:
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return False
    # A node accepts no zone, such as %eth0.
    if "%" in text:
        return False
    address = getattr(address, "ipv4_mapped", None) or address
    return any(
        bits == address.max_prefixlen and (int(address) ^ int(first, 16)) >> (bits - prefix) == 0
        for bits, first, prefix in networks
    )


def _test(condition: Mapping[str, Any]) -> Test:
    values, sign = condition["values"], condition.get("sign", "")
    match condition["test"]:
        case "in":
            return _is_in(values)
        case "contains":
            return _contains(values)
        case "exists":
            return lambda value: value is not None
        case "startsWith":
            return _of_text(lambda text: text.startswith(tuple(values)))
        case "endsWith":
            return _of_text(lambda text: text.endswith(tuple(values)))
        case "matches":
            return _of_text(Pattern(values).is_found_in)
        case "inNetwork":
            return _of_text(lambda text: _is_in_network(text, values))
        case "version":
            return _of_text(lambda text: _compare_version(text, sign, values[0]))
        case "number":
            return lambda value: (is_number(value) or is_long_id(value)) and ORDERS[sign](float(value), values[0])
        case "date":
            return lambda value: _compare_day(value, sign, *values)
        case "time":
            return lambda value: (time_ms := unix_ms(value)) is not None and ORDERS[sign](time_ms, values[0])
    raise Inexact


def _lowered(value: Any) -> Any:
    return value.lower() if isinstance(value, str) else value


def _in_any_form(condition: Mapping[str, Any]) -> Test:
    """The test, with the options that change the attribute's value first."""
    test = _test(condition)

    def in_small_letters(value: Any) -> bool:
        return test([_lowered(item) for item in value] if isinstance(value, list) else _lowered(value))

    as_given = in_small_letters if condition.get("lowercase") else test

    def also_converted(value: Any) -> bool:
        return as_given(value) or ((other := converted(value)) is not None and as_given(other))

    return also_converted if condition.get("convert") else as_given


def compile_condition(condition: Mapping[str, Any]) -> Callable[[dict[str, Any]], bool]:
    """A function of the flattened context."""
    is_negated = bool(condition.get("negate"))
    if condition["test"] == "inBuckets":
        start, end = condition["values"]

        def is_in_buckets(fields: dict[str, Any]) -> bool:
            place = position(condition["hashing"], fields)
            return (place is not None and start <= place < end) != is_negated

        return is_in_buckets

    test, path = _in_any_form(condition), condition["attribute"]
    is_nested, is_for_any_item = "." in path, condition.get("anyItem")

    def holds(fields: dict[str, Any]) -> bool:
        value = value_at(fields, path) if is_nested else fields.get(path)
        if value is None and condition.get("orClock"):
            value = time.time_ns() // 1_000_000
        elif value is None and condition.get("orTargetingKey"):
            value = fields.get("targetingKey")
        if is_for_any_item and isinstance(value, list):
            return any(map(test, value)) != is_negated
        return bool(test(value)) != is_negated

    return holds
