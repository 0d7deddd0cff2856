"""The operators that featureops adds to JsonLogic: native conditions, segments, prerequisites and experiments."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from .conditions import compile_condition
from .logic import Choice, Rule, Setting, compile_choice, compile_rule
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


@dataclass(slots=True)
class Reading:
    """What one evaluation knows besides the context."""

    sets: UserSets
    # Some users of the flag's experiments have signed in.
    has_links: bool
    # Whether to guess where only a node knows the answer.
    may_guess: bool
    # For lists that the provider does not have: whether to take the user for listed.
    assumed: Mapping[str, bool]
    # The results of the segments and prerequisites that were evaluated so far.
    results: dict[tuple[str, str], Any] = field(default_factory=dict)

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
    if not all(name in sets.by_name for name in links):
        if reading.has_links:
            reading.needs_node()
        return None
    user_hash = sets.hash(user)
    return next((variant for name, variant in links.items() if sets.contains(name, user_hash)), None)


def _assign(experiment: Mapping[str, Any], by_bucket: Rule, scope: Any) -> Choice:
    user = scope.get("targetingKey")
    if user is not None and id_text(user) is None:
        return Choice(None)
    if attribute := experiment.get("attribute"):
        variant = by_bucket(scope) if id_text(scope.get(attribute)) else None
        return Choice(variant, is_split=True)

    variant = by_bucket(scope)
    if variant is None:
        return Choice(None)
    reading: Reading = scope[READING]
    variant = _linked_variant(experiment["links"], user, reading) or variant

    # An enrolled visitor's variant comes first, and only a node knows who is enrolled.
    visitor = id_text(scope.get("anonymousId"))
    if visitor not in (None, user) and by_bucket(scope | {"targetingKey": visitor}) != variant:
        reading.needs_node()
    return Choice(variant, is_split=True, is_assignment=True)


class Extension:
    """Compiles the operators of one document. Each segment and prerequisite is compiled when it is first read."""

    def __init__(self, segments: Mapping[str, Any], prerequisites: Mapping[str, Any]) -> None:
        self._segments, self._prerequisites = segments, prerequisites
        self._compiled: dict[tuple[str, str], Rule] = {}

    def rule(self, operator: str, operand: Any, setting: Setting) -> Rule:
        match operator:
            case "$condition":
                return compile_condition(operand)
            case "$isId":
                return lambda scope: id_text(value_at(scope, operand)) is not None
            case "$listed":
                return lambda scope: _is_listed(operand, scope)
            case "$segment":
                return self._shared(("segment", operand), lambda: compile_rule(self._segments[operand], setting))
            case "$serves":
                name, variants = operand
                served = self._shared(("flag", name), lambda: self._prerequisite(name, setting))
                return lambda scope: served(scope) in variants
        choose = self.choice(operator, operand, setting)
        return lambda scope: choose(scope).variant

    def choice(self, operator: str, operand: Any, setting: Setting) -> Callable[[Any], Choice]:
        if operator == "$split":
            return lambda scope: _vendor_split(operand, scope)
        if operator == "$experiment":
            by_bucket = compile_rule(operand["rule"], setting)
            return lambda scope: _assign(operand, by_bucket, scope)
        raise Inexact

    def _shared(self, name: tuple[str, str], compile_it: Callable[[], Rule]) -> Rule:
        """A rule that is evaluated at most once in a read, however many others refer to it."""

        def evaluate(scope: Any) -> Any:
            results = scope[READING].results
            if name not in results:
                if name not in self._compiled:
                    self._compiled[name] = compile_it()
                # As on a node, a rule that leads back to itself finds no result.
                results[name] = None
                results[name] = self._compiled[name](scope)
            return results[name]

        return evaluate

    def _prerequisite(self, name: str, setting: Setting) -> Rule:
        flag, key = self._prerequisites[name], name.partition("/")[2]
        choose = compile_choice(flag["targeting"], setting._replace(flag=key))
        return lambda scope: variant_name(flag, choose(scope | {"$flagd": scope["$flagd"] | {"flagKey": key}}).variant)
