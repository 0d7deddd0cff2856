"""Evaluates the part of JsonLogic in which it is certain to agree with a node, and raises `Inexact` for the rest.

With the operators of `extension.py`, that part covers native rules. flagd's own evaluator knows one hash
version, and converts types in its own way.
"""

import math
import operator
from bisect import bisect_right
from collections.abc import Callable
from functools import lru_cache, partial, reduce
from itertools import accumulate, pairwise
from typing import Any, NamedTuple, NoReturn, Protocol

from .conditions import ORDERS
from .hashing import bucket
from .values import MAX_SAFE_INTEGER, Inexact, is_long_id, is_number
from .versions import FOUR_PARTS, compare_versions

# Takes the context with `$flagd`, or an item of a list.
Rule = Callable[[Any], Any]
MAX_SUM = 2**31 - 1
# A node limits the steps of an evaluation. Below this size, no loop comes near that.
MAX_ITEMS = 1_000
# Rules that a provider up to 0.1.3 saved have "is on this segment's list" as an attribute with this prefix.
LIST_PREFIX = "$list:"
# The test that a node writes before a split.
HAS_USER = {"and": [{"starts_with": [{"var": "targetingKey"}, ""]}, {"!==": [{"var": "targetingKey"}, ""]}]}


class Choice(NamedTuple):
    """The result of a flag's whole rule."""

    # None stands for the flag's default.
    variant: Any
    # A percentage chose it.
    is_split: bool = False
    # An experiment on users chose it, so a sign-in can change it.
    is_assignment: bool = False


@lru_cache(maxsize=1_000, typed=True)
def split_choice(variant: str | float | None, is_assignment: bool = False) -> Choice:
    """Finding one is quicker than building it."""
    return Choice(variant, True, is_assignment)


class Operators(Protocol):
    """Compiles the operators whose names begin with `$`."""

    def rule(self, operator: str, operand: Any, setting: "Setting") -> Rule: ...

    def choice(self, operator: str, operand: Any, setting: "Setting") -> Callable[[Any], Choice]: ...


class Setting(NamedTuple):
    flag: str
    # Of `fractional`: 0 if it is unknown, and None inside a loop, where the context is out of reach.
    version: int | None
    extension: Operators


def _inexact() -> NoReturn:
    raise Inexact


def _is_scalar(value: object) -> bool:
    return not isinstance(value, list | dict)


def _is_constant(logic: object) -> bool:
    return _is_scalar(logic) or (isinstance(logic, list) and all(map(_is_scalar, logic)))


def _is_whole(value: Any) -> bool:
    return is_number(value) and float(value).is_integer()


def _same(one: Any, other: Any) -> bool:
    """A node's numbers are doubles, and no boolean is one. Lists and objects equal nothing."""
    if is_number(one) and is_number(other):
        return float(one) == float(other)
    return type(one) is type(other) and _is_scalar(one) and bool(one == other)


def _equal(one: Any, other: Any) -> bool:
    is_alike = type(one) is type(other) or (is_number(one) and is_number(other))
    return _same(one, other) if is_alike or one is None or other is None else _inexact()


def _number(value: Any) -> float:
    is_digits = isinstance(value, str) and value.isascii() and value.isdigit() and len(value) <= 15
    return float(value or 0) if value is None or is_number(value) or is_digits else _inexact()


def _text(value: Any) -> str:
    if isinstance(value, str):
        return value
    if isinstance(value, list):
        return ",".join(map(_text, value))
    if is_number(value):
        if _is_whole(value) and abs(value) <= MAX_SAFE_INTEGER:
            return str(int(value))
        # Python and a node switch to exponents at different sizes.
        return repr(value) if 1e-4 <= abs(value) < 1e15 else _inexact()
    if isinstance(value, bool):
        return str(value).lower()
    return "[object Object]" if isinstance(value, dict) else ""


def _order(holds: Callable[[float, float], bool], *values: Any) -> bool:
    if sum(isinstance(value, str) for value in values) > 1:
        raise Inexact
    return all(holds(one, other) for one, other in pairwise([_number(value) for value in values]))


def _fold(combine: Callable[[float, float], float], *values: Any) -> float:
    result = reduce(combine, map(_number, values))
    return result if math.isfinite(result) else _inexact()


def _affix(holds: Callable[[str, str], bool], text: Any, part: Any) -> bool | None:
    return holds(text, part) if isinstance(text, str) and isinstance(part, str) else None


def _contains(needle: Any, haystack: Any) -> bool:
    if isinstance(haystack, str):
        return needle is not None and _is_scalar(needle) and _text(needle) in haystack
    if not isinstance(haystack, list):
        return False
    # An exported rule asks whether a value is in a list of itself to tell it from a list, which fails for an object.
    if isinstance(needle, dict) and needle in haystack:
        raise Inexact
    return needle in haystack if isinstance(needle, str) else any(_same(needle, item) for item in haystack)


def _substring(text: Any, start: Any, length: Any) -> str:
    is_plain = all(_is_whole(value) and value >= 0 for value in (start, length))
    return _text(text)[int(start) : int(start + length)] if is_plain else _inexact()


def _merge(*values: Any) -> list[Any]:
    return [item for value in values for item in (value if isinstance(value, list) else [value])]


def _version(*values: Any) -> bool | None:
    if None in values:
        return None
    is_plain = all(isinstance(value, str) and not FOUR_PARTS.match(value) for value in values)
    return compare_versions(*values) if is_plain else _inexact()


# The least and the most arguments of each, and its function.
OPERATORS: dict[str, tuple[int, float, Callable[..., Any]]] = {
    "!": (1, 1, operator.not_),
    "!!": (1, 1, bool),
    "===": (2, 2, _same),
    "!==": (2, 2, lambda one, other: not _same(one, other)),
    "==": (2, 2, _equal),
    "!=": (2, 2, lambda one, other: not _equal(one, other)),
    "<": (2, 3, partial(_order, operator.lt)),
    "<=": (2, 3, partial(_order, operator.le)),
    ">": (2, 2, partial(_order, operator.gt)),
    ">=": (2, 2, partial(_order, operator.ge)),
    "+": (1, math.inf, partial(_fold, operator.add)),
    "-": (2, 2, partial(_fold, operator.sub)),
    "*": (1, math.inf, partial(_fold, operator.mul)),
    "min": (1, math.inf, partial(_fold, min)),
    "max": (1, math.inf, partial(_fold, max)),
    "in": (2, 2, _contains),
    "cat": (1, math.inf, lambda *values: "".join(map(_text, values))),
    "substr": (3, 3, _substring),
    "merge": (1, math.inf, _merge),
    "starts_with": (2, 2, partial(_affix, str.startswith)),
    "ends_with": (2, 2, partial(_affix, str.endswith)),
    "sem_ver": (3, 3, _version),
}


def look_up(scope: Any, path: str) -> Any:
    """The value at a dotted path, or None."""
    for key in path.split("."):
        if isinstance(scope, list):
            raise Inexact
        scope = scope.get(key) if isinstance(scope, dict) else None
    return scope


def _variable(operands: list[Any], setting: Setting) -> Rule:
    path, fallback = [*operands, None][:2]
    if not isinstance(path, str) or len(operands) > 2 or path == "$flagd":
        raise Inexact
    if not path:
        return (lambda item: item) if setting.version is None else _inexact()
    if path.startswith(LIST_PREFIX) and setting.version is not None:
        return setting.extension.rule("$listed", path, setting)
    if fallback is None and "." not in path and setting.version is not None:
        return operator.methodcaller("get", path)
    otherwise = compile_rule(fallback, setting)
    return lambda scope: otherwise(scope) if (value := look_up(scope, path)) is None else value


def _entry(given: Any) -> tuple[Any, int]:
    variant, weight = [*given, 1][:2] if isinstance(given, list) and 1 <= len(given) <= 2 else _inexact()
    return (variant, max(int(weight), 0)) if _is_scalar(variant) and _is_whole(weight) else _inexact()


class Shares(NamedTuple):
    variants: list[Any]
    # Where the share of each variant ends. The last is the sum of the weights.
    ends: list[int]

    @classmethod
    def of(cls, values: list[Any]) -> "Shares":
        entries = [_entry(value) for value in values]
        return cls([variant for variant, _ in entries], list(accumulate(weight for _, weight in entries)))


def _share_of(shares: Shares, by: Any, is_short: bool, setting: Setting, scope: Any) -> Any:
    """The variant for the text `by`. The short form has none, and hashes the flag's key and the user."""
    flag, version, _ = setting
    if not version:
        raise Inexact
    if isinstance(by, str):
        parts = [by]
    elif by is not None:
        raise Inexact
    elif (is_short or version == 2) and isinstance(unit := scope.get("targetingKey"), str) and unit:
        parts = [flag, unit]
    else:
        return None
    variants, ends = shares
    if not ends or not 0 < ends[-1] <= MAX_SUM:
        return None
    return variants[bisect_right(ends, bucket(version, parts, ends[-1]))]


def _fractional(operands: list[Any], rules: list[Rule], setting: Setting) -> Rule:
    def with_computed_shares(scope: Any) -> Any:
        values = [rule(scope) for rule in rules]
        if isinstance(values[0], list):
            return _share_of(Shares.of(values), None, True, setting, scope)
        return _share_of(Shares.of(values[1:]), values[0], False, setting, scope)

    def with_fixed_shares(scope: Any) -> Any:
        by = rules[0](scope)
        return with_computed_shares(scope) if isinstance(by, list) else _share_of(shares, by, False, setting, scope)

    is_short = isinstance(operands[0], list)
    entries = operands if is_short else operands[1:]
    if not all(map(_is_constant, entries)):
        return with_computed_shares
    try:
        shares = Shares.of(entries)
    except Inexact:
        # Only the reads that reach this rule take a node.
        return with_computed_shares
    return partial(_share_of, shares, None, True, setting) if is_short else with_fixed_shares


def _branch(rules: list[Rule], otherwise: Any) -> Rule:
    """`if`: conditions that are each followed by a result, and perhaps a last result that has no condition."""
    cases = list(zip(rules[::2], rules[1::2], strict=False))
    last = rules[-1] if len(rules) % 2 else lambda _scope: otherwise
    if len(cases) == 1:
        ((only_test, only_result),) = cases
        return lambda scope: only_result(scope) if only_test(scope) else last(scope)

    def first_result(scope: Any) -> Any:
        for holds, result in cases:
            if holds(scope):
                return result(scope)
        return last(scope)

    return first_result


def _first_deciding(rules: list[Rule], deciding: bool, scope: Any) -> Any:
    """The first value whose truth is `deciding`, or else the last."""
    value = None
    for rule in rules:
        if bool(value := rule(scope)) == deciding:
            break
    return value


def _has_user(scope: Any) -> bool | None:
    user = scope.get("targetingKey")
    return user != "" if isinstance(user, str) else None


def _some(source: Rule, test: Rule, scope: Any) -> bool:
    items = source(scope)
    if items is None:
        return False
    return any(map(test, items)) if isinstance(items, list) and len(items) <= MAX_ITEMS else _inexact()


def _numeric_condition(operands: list[Any], setting: Setting) -> Rule | None:
    """Recognizes the `and` that a node writes for a rule such as `age > 18`. Its guards would reject a long id."""
    match operands:
        case [_, _, {"!": [{"starts_with": [attribute, ""]}]}, _, dict(comparison)] if len(comparison) == 1:
            ((sign, compared),) = comparison.items()
        case _:
            return None
    guards = [
        {"!==": [attribute, None]},
        {"in": [attribute, {"merge": [attribute]}]},
        {"!": [{"starts_with": [attribute, ""]}]},
        {"in": [{"substr": [{"cat": [attribute]}, 0, 1]}, "-0123456789"]},
    ]
    match compared:
        case [left, bound] if operands[:4] == guards and sign in ORDERS and left == attribute and is_number(bound):
            read = compile_rule(attribute, setting)
        case _:
            return None

    def holds(scope: Any) -> bool:
        value = read(scope)
        return (is_number(value) or is_long_id(value)) and bool(ORDERS[sign](float(value), bound))

    return holds


def compile_rule(logic: Any, setting: Setting) -> Rule:
    if _is_constant(logic):
        return lambda _scope: logic
    if logic == HAS_USER and setting.version is not None:
        return _has_user
    if isinstance(logic, list):
        items = [compile_rule(item, setting) for item in logic]
        return lambda scope: [item(scope) for item in items]
    name, given = next(iter(logic.items())) if len(logic) == 1 else _inexact()
    if name.startswith("$") and setting.version is not None:
        return setting.extension.rule(name, given, setting)
    operands = given if isinstance(given, list) else [given]
    if not operands:
        raise Inexact
    if name == "var":
        return _variable(operands, setting)
    if name == "some" and len(operands) == 2:
        test = compile_rule(operands[1], setting._replace(version=None))
        return partial(_some, compile_rule(operands[0], setting), test)
    if name == "and" and (condition := _numeric_condition(operands, setting)):
        return condition
    rules = [compile_rule(operand, setting) for operand in operands]
    if name == "if":
        return _branch(rules, None)
    if name in ("and", "or"):
        return partial(_first_deciding, rules, name == "or")
    if name == "fractional":
        return _fractional(operands, rules, setting)
    if name == "cat" and len(rules) == 2 and isinstance(prefix := operands[0], str):
        # A split hashes a salt and an id.
        return lambda scope: prefix + _text(rules[1](scope))
    least, most, apply = OPERATORS.get(name) or _inexact()
    if not least <= len(rules) <= most:
        raise Inexact
    if len(rules) == 1:
        return lambda scope: apply(rules[0](scope))
    if len(rules) == 2:
        first, second = rules
        return lambda scope: apply(first(scope), second(scope))
    return lambda scope: apply(*[rule(scope) for rule in rules])


def compile_choice(logic: Any, setting: Setting) -> Callable[[Any], Choice]:
    """A flag's whole rule."""
    names = list(logic) if isinstance(logic, dict) else []
    if names in (["$split"], ["$experiment"]):
        return setting.extension.choice(names[0], logic[names[0]], setting)
    if names == ["if"] and isinstance(operands := logic["if"], list):
        conditions = range(0, len(operands) - 1, 2)
        rules = [
            (compile_rule if at in conditions else compile_choice)(operand, setting)
            for at, operand in enumerate(operands)
        ]
        return _branch(rules, Choice(None))
    if _is_scalar(logic):
        choice = Choice(logic)
        return lambda _scope: choice
    rule = compile_rule(logic, setting)
    if names == ["fractional"]:
        return lambda scope: split_choice(rule(scope))
    return lambda scope: Choice(rule(scope))
