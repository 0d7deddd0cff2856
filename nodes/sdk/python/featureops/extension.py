"""The operators that featureops adds to JsonLogic: native conditions, segments, prerequisites and experiments."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from .conditions import compile_condition
from .logic import Choice, Rule, Setting, compile_choice, compile_rule, split_choice
from .table import PREREQUISITE, SEGMENT, Part, Table, reference
from .user_sets import UserSets
from .values import Inexact, id_text, value_at
from .vendor_buckets import position

# Where a rule's scope has the `Reading`. It is no text, so that no attribute has this name.
READING: Any = object()


class UnknownList(Exception):
    """The provider does not have this segment's list, and the answer may depend on it."""

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.name = name


class Shared(Part):
    """A segment or a prerequisite. It is compiled when it is first read."""

    __slots__ = ("rules",)

    def __init__(self, definition: Any) -> None:
        super().__init__(definition)
        # By the version of `fractional`, which can change while the definition stays.
        self.rules: dict[int | None, Rule] = {}


class Reading:
    """What one evaluation knows besides the context."""

    __slots__ = ("assumed", "has_links", "is_unchecked", "may_guess", "results", "sets", "shared")

    def __init__(self, shared: Table[Shared], sets: UserSets, has_links: bool, may_guess: bool) -> None:
        # Rules find these by name in each read, so a flag stays compiled when a segment changes.
        self.shared = shared
        self.sets = sets
        # Some users of the flag's experiments have signed in.
        self.has_links = has_links
        # Whether to guess where only a node knows the answer.
        self.may_guess = may_guess
        # Tells the flags with a rule that could not be checked. Their experiments enroll nobody.
        self.is_unchecked: Callable[[str], bool] | None = None
        # For lists that the provider does not have: whether to take the user for listed.
        self.assumed: Mapping[str, bool] = {}
        # The results of the segments and prerequisites that were evaluated so far.
        self.results: dict[str, Any] = {}

    def assume(self, assumed: Mapping[str, bool]) -> None:
        self.assumed = assumed
        self.results = {}

    def needs_node(self) -> None:
        if not self.may_guess:
            raise Inexact


def variant_name(flag: Mapping[str, Any], chosen: object) -> object:
    """The variant that a rule's result names. flagd's rules may give a boolean, and null stands for the default."""
    if chosen is None:
        return flag.get("defaultVariant") or None
    return str(chosen).lower() if isinstance(chosen, bool) else chosen


def _is_listed(name: str, scope: Any) -> bool:
    reading: Reading = scope[READING]
    user = id_text(scope.get("targetingKey"))
    if user is None:
        return False
    if name in reading.sets.by_name:
        return reading.sets.contains(name, reading.sets.hash(user))
    if name in reading.assumed:
        return reading.assumed[name]
    raise UnknownList(name)


def _vendor_split(split: Mapping[str, Any], scope: Any) -> Choice:
    place = position(split["hashing"], scope)
    if place is None:
        return Choice(None)
    shares = zip(split["variants"], split["ends"], strict=True)
    return Choice(next((variant for variant, end in shares if place < end), split["variants"][-1]), is_split=True)


def _linked_variant(links: Mapping[str, str], user: str, reading: Reading) -> str | None:
    """The variant that the user had as a visitor, if they have signed in since."""
    sets = reading.sets
    if not links.keys() <= sets.by_name.keys():
        if reading.has_links:
            reading.needs_node()
        return None
    if not any(map(sets.by_name.get, links)):
        return None
    user_hash = sets.hash(user)
    for name, variant in links.items():
        if sets.contains(name, user_hash):
            return variant
    return None


def _is_left_out(flag: str, user: object, reading: Reading) -> bool:
    if reading.is_unchecked and reading.is_unchecked(flag):
        return True
    return isinstance(user, str) and id_text(user) is None


def _account_experiment(flag: str, attribute: str, by_bucket: Rule, scope: Any) -> Choice:
    if _is_left_out(flag, scope.get("targetingKey"), scope[READING]):
        return Choice(None)
    return Choice(by_bucket(scope) if id_text(scope.get(attribute)) else None, is_split=True)


def _user_experiment(flag: str, links: Mapping[str, str], by_bucket: Rule, scope: Any) -> Choice:
    user = scope.get("targetingKey")
    reading: Reading = scope[READING]
    if not isinstance(user, str) or _is_left_out(flag, user, reading):
        return Choice(None)
    variant = by_bucket(scope)
    if variant is None:
        return Choice(None)
    if reading.has_links or reading.sets.by_name:
        variant = _linked_variant(links, user, reading) or variant

    # An enrolled visitor's variant comes first, and only a node knows who is enrolled.
    visitor = id_text(scope["anonymousId"]) if "anonymousId" in scope else None
    if visitor not in (None, user) and by_bucket(scope | {"targetingKey": visitor}) != variant:
        reading.needs_node()
    return split_choice(variant, True)


def _shared(name: str, version: int | None, compile_it: Callable[[Any], Rule]) -> Rule:
    """A rule that is evaluated at most once in a read, however many others refer to it."""

    def evaluate(scope: Any) -> Any:
        reading: Reading = scope[READING]
        results = reading.results
        if name not in results:
            part = reading.shared.get(name)
            if part is None:
                raise Inexact
            if version not in part.rules:
                part.rules[version] = compile_it(part.definition)
            # As on a node, a rule that leads back to itself finds no result.
            results[name] = None
            results[name] = part.rules[version](scope)
        return results[name]

    return evaluate


def _prerequisite(name: str, setting: Setting, flag: Mapping[str, Any]) -> Rule:
    key = name.partition("/")[2]
    choose = compile_choice(flag["targeting"], setting._replace(flag=key))
    return lambda scope: variant_name(flag, choose(scope | {"$flagd": scope["$flagd"] | {"flagKey": key}}).variant)


class Extension:
    """Compiles the operators."""

    def rule(self, operator: str, operand: Any, setting: Setting) -> Rule:
        match operator:
            case "$condition":
                return compile_condition(operand)
            case "$isId":
                return lambda scope: id_text(value_at(scope, operand)) is not None
            case "$listed":
                return lambda scope: _is_listed(operand, scope)
            case "$segment":
                return _shared(reference(SEGMENT, operand), setting.version, partial(compile_rule, setting=setting))
            case "$serves":
                name, variants = operand
                served = _shared(reference(PREREQUISITE, name), setting.version, partial(_prerequisite, name, setting))
                return lambda scope: served(scope) in variants
        choose = self.choice(operator, operand, setting)
        return lambda scope: choose(scope).variant

    def choice(self, operator: str, operand: Any, setting: Setting) -> Callable[[Any], Choice]:
        if operator == "$split":
            return lambda scope: _vendor_split(operand, scope)
        if operator == "$experiment":
            by_bucket = compile_rule(operand["rule"], setting)
            if attribute := operand.get("attribute"):
                return partial(_account_experiment, setting.flag, attribute, by_bucket)
            return partial(_user_experiment, setting.flag, operand["links"], by_bucket)
        raise Inexact


EXTENSION = Extension()
