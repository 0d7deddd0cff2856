"""The flags of a sync document, and their answers as far as they are exact without a node."""

import json
import time
from collections.abc import Callable, Mapping
from copy import deepcopy
from typing import Any

from .context import RECEIPT
from .extension import EXTENSION, READING, Reading, Shared, UnknownList, variant_name
from .logic import Choice, Setting, compile_choice, look_up
from .table import LIST, PREREQUISITE, SEGMENT, Part, Table, reference
from .user_sets import UserSets
from .values import Inexact, id_text

# Each list that the provider lacks doubles the evaluations of a read.
MAX_UNKNOWN_LISTS = 4
# Marks an answer that an experiment on users chose.
IS_ASSIGNMENT = "isAssignment"
# The tables of a document that rules refer to, and the operator for each.
SHARED_TABLES = {"segments": SEGMENT, "prerequisites": PREREQUISITE}
NOTHING: Mapping[str, Any] = {}
# A document of the parts that are new or changed, with the names of those that were dropped.
Difference = Mapping[str, Any]


def _is_beyond_flagd(limits: Mapping[str, Any], fields: dict[str, Any]) -> bool:
    """Whether flagd's operators would misjudge this context. Rules that a provider up to 0.1.3 saved have no others."""
    if limits.get("assigns") and "anonymousId" in fields:
        return True
    paths = [*limits.get("ids", ()), *(["targetingKey"] if limits.get("assigns") else [])]
    values = (look_up(fields, path) for path in paths)
    return any(value is not None and id_text(value) is None for value in values)


def _inexact(_scope: Any) -> Choice:
    raise Inexact


class Flag(Part):
    """All that a document says about one flag."""

    __slots__ = ("_fingerprint", "_reads_flagd", "_rule", "is_for_clients", "key", "limits", "stale")

    def __init__(
        self, key: str, definition: Any, limits: Mapping[str, Any], stale: Mapping[str, Any], is_for_clients: bool
    ) -> None:
        if "state" not in definition or not isinstance(definition["variants"], dict):
            raise ValueError("not a document of flags")
        super().__init__(definition)
        self.key = key
        # What a node says about evaluating the flag here. Empty if its answer does not depend on the context.
        self.limits = limits
        # Its `--stale-after`, or a prerequisite's. Empty without one.
        self.stale = stale
        self.is_for_clients = is_for_clients
        self._rule: Callable[[Any], Choice] | None = None
        # Whether the rule, or one that it refers to, may read the attributes that flagd adds.
        self._reads_flagd = True
        self._fingerprint: int | None = None

    def choose(self, fields: dict[str, Any], reading: Reading) -> Choice:
        rule = self._rule or self._compile()
        scope = {**fields, READING: reading}
        if self._reads_flagd:
            scope["$flagd"] = {"flagKey": self.key, "timestamp": int(time.time())}
        try:
            return rule(scope)
        except UnknownList:
            return _choose_without_lists(self.definition, rule, scope)

    def _compile(self) -> Callable[[Any], Choice]:
        targeting = self.definition["targeting"]
        self._reads_flagd = bool(self.references) or "$flagd" in json.dumps(targeting)
        try:
            self._rule = compile_choice(targeting, Setting(self.key, self.limits["fractional"], EXTENSION))
        except Inexact:
            self._rule = _inexact
        return self._rule

    def fingerprint(self) -> int:
        if self._fingerprint is None:
            self._fingerprint = hash(json.dumps(self.definition.get("targeting")))
        return self._fingerprint

    def served(self, variant: object, reason: str) -> dict[str, Any] | None:
        metadata = {**self.definition.get("metadata", NOTHING)}
        if variant is None:
            return {"reason": reason, "metadata": metadata}
        if not isinstance(variant, str) or (value := self.definition["variants"].get(variant)) is None:
            return None
        if isinstance(value, (dict, list)):
            value = deepcopy(value)
        return {"reason": reason, "metadata": metadata, "variant": variant, "value": value}

    def assigned(self, variant: str) -> dict[str, Any] | None:
        if answer := self.served(variant, "SPLIT"):
            answer[IS_ASSIGNMENT] = True
        return answer


NO_FLAG = Flag("", {"state": "DISABLED", "variants": {}}, NOTHING, NOTHING, False)


def _shown(flag: Flag | None) -> object:
    """What decides the flag's answers."""
    return flag and (flag.definition, flag.limits.get("fractional"))


class Rules:
    """Never changes. The rules after a difference share all other flags with these, compiled as they are."""

    def __init__(self, flags: Table[Flag], shared: Table[Shared], *, is_extended: bool, expiring: int) -> None:
        self._flags, self._shared = flags, shared
        # False for a document that has only flagd's operators.
        self._is_extended = is_extended
        # How many flags have a `--stale-after`.
        self._expiring = expiring
        self._client_flags: list[str] | None = None

    @classmethod
    def of(cls, document: Mapping[str, Any]) -> "Rules":
        is_extended = document.get("featureops", {}).get("clientFlags") is not None
        return cls(Table(), Table(), is_extended=is_extended, expiring=0).updated(document)

    def updated(self, difference: Difference) -> "Rules":
        extension, dropped = difference.get("featureops", {}), difference.get("dropped", {})
        limits, stale = extension.get("limits", {}), extension.get("stale", {})
        for_clients = set(extension.get("clientFlags") or ())
        flags = {
            key: Flag(key, definition, limits.get(key, NOTHING), stale.get(key, NOTHING), key in for_clients)
            for key, definition in difference["flags"].items()
        }
        dropped_flags = dropped.get("flags", ())

        shared: dict[str, Shared] = {}
        dropped_shared: list[str] = []
        for table, operator in SHARED_TABLES.items():
            shared |= {reference(operator, name): Shared(part) for name, part in extension.get(table, {}).items()}
            dropped_shared += [reference(operator, name) for name in dropped.get(table, ())]

        expiring = self._expiring + sum(bool(flag.stale) for flag in flags.values())
        if self._expiring:
            expiring -= sum(bool(self._flag(key).stale) for key in {*flags, *dropped_flags})
        return Rules(
            self._flags.updated(flags, dropped_flags),
            self._shared.updated(shared, dropped_shared),
            is_extended=self._is_extended,
            expiring=expiring,
        )

    def document(self) -> dict[str, Any]:
        """The whole document, as a server would send it."""
        flags = self._flags.items()
        extension: dict[str, Any] = {
            "limits": {key: flag.limits for key, flag in flags if flag.limits},
            "stale": {key: flag.stale for key, flag in flags if flag.stale},
        }
        if self._is_extended:
            extension["clientFlags"] = self.client_flags
            for table, operator in SHARED_TABLES.items():
                prefix = reference(operator, "")
                parts = (item for item in self._shared.items() if item[0].startswith(prefix))
                extension[table] = {name.removeprefix(prefix): part.definition for name, part in parts}
        return {"flags": {key: flag.definition for key, flag in flags}, "featureops": extension}

    def _flag(self, key: str) -> Flag:
        return self._flags.get(key) or NO_FLAG

    @property
    def flag_keys(self) -> list[str]:
        return [key for key, _ in self._flags.items()]

    @property
    def client_flags(self) -> list[str] | None:
        """The keys of the flags that pages may see. None if the document does not name them."""
        if self._is_extended and self._client_flags is None:
            self._client_flags = [key for key, flag in self._flags.items() if flag.is_for_clients]
        return self._client_flags

    @property
    def can_expire(self) -> bool:
        return self._expiring > 0

    def is_expired(self, key: str, age: float) -> bool:
        """Whether rules that are `age` seconds old are beyond the flag's `--stale-after`, or a prerequisite's."""
        stale = self._flag(key).stale
        return bool(stale) and age * 1_000 > stale["afterMs"]

    def needs_node(self, key: str) -> bool:
        return bool(self._flag(key).limits.get("needsNode"))

    def has(self, key: str) -> bool:
        return self._flags.get(key) is not None

    def store_attributes(self, key: str) -> list[str]:
        """The attributes that the flag's rules read and that nodes look up in Redis."""
        return list(self._flag(key).limits.get("storeAttributes", ()))

    def may_expose(self, key: str, reason: str) -> bool:
        """Whether an experiment, rollout or holdout may count this read. Only native rules give the reason SPLIT."""
        limits = self._flag(key).limits
        may_be_split = reason == "SPLIT" or not limits.get("native")
        counts_splits = limits.get("assigns") or limits.get("countsUsers")
        return reason != "STALE" and bool(limits.get("needsNode") or (counts_splits and may_be_split))

    def assigned(self, key: str, variant: str) -> dict[str, Any] | None:
        return self._flag(key).assigned(variant)

    def unassigned(self, key: str) -> dict[str, Any] | None:
        """The answer for a user whom the flag's experiment leaves out."""
        flag = self._flag(key)
        return flag.served(variant_name(flag.definition, None), "DEFAULT")

    def expiry(self, key: str) -> dict[str, Any]:
        """The flag's `--stale-after`, as OFREP's answers tell it to a page."""
        flag = self._flag(key)
        if not flag.stale:
            return {}
        safe = flag.served(flag.stale.get("variant"), "STALE") or {}
        served = {name: safe[name] for name in ("variant", "value") if name in safe}
        return {"featureops": {"staleAfterMs": flag.stale["afterMs"]} | ({"safe": served} if served else {})}

    def fingerprint(self, key: str) -> int:
        """Changes with the flag's rules and its experiment's shares."""
        return self._flag(key).fingerprint()

    def changed_since(self, earlier: "Rules", changed_lists: set[str]) -> list[str]:
        """The flags that differ, or that use a segment, a prerequisite or a list that does."""
        if earlier is self and not changed_lists:
            return []
        changed = {reference(LIST, name) for name in changed_lists}
        for name, before, now in self._shared.replaced_since(earlier._shared):
            if now and not (before and before.definition == now.definition):
                changed.add(name)
        latest = changed
        while latest := self._shared.users_of(latest) - changed:
            changed = changed | latest

        replaced = self._flags.replaced_since(earlier._flags)
        differing = {key for key, before, now in replaced if _shown(before) != _shown(now)}
        return sorted(differing | self._flags.users_of(changed))

    def answer(
        self,
        key: str,
        fields: dict[str, Any],
        as_of: float,
        sets: UserSets,
        approximate: bool,
        is_unchecked: Callable[[str], bool] | None = None,
    ) -> dict[str, Any] | None:
        """An OFREP answer, or None if it takes a node.

        `as_of` is when the rules were last known to be current. `approximate` leaves out what only nodes know about
        the user. The experiments of the flags that `is_unchecked` accepts leave the user out.
        """
        flag = self._flags.get(key)
        if flag is None:
            return {"errorCode": "FLAG_NOT_FOUND", "errorDetails": f"flag {key!r} does not exist"}
        if flag.stale and self.is_expired(key, time.monotonic() - as_of):
            return None if flag.stale.get("inherited") else flag.served(flag.stale.get("variant"), "STALE")
        definition, limits = flag.definition, flag.limits
        if definition["state"] == "DISABLED":
            return flag.served(None, "DISABLED")
        if definition.get("metadata", NOTHING).get("featureopsIncomplete"):
            return None
        if not definition.get("targeting"):
            default = variant_name(definition, None)
            return flag.served(default, "STATIC" if default else "DEFAULT")
        if not limits or (not approximate and self._takes_node(limits, fields)):
            return None
        reading = Reading(self._shared, sets, limits.get("hasLinks", False), approximate)
        reading.is_unchecked = is_unchecked
        try:
            chosen, is_split, is_assignment = flag.choose(fields, reading)
        except Inexact:
            return None

        if is_assignment:
            return flag.assigned(str(variant_name(definition, chosen)))
        variant = variant_name(definition, chosen)
        if chosen is None:
            return flag.served(variant, "DEFAULT")
        is_split = is_split and limits["native"]
        # With flagd's operators alone, an experiment looks like any other split.
        may_be_experiment = not self._is_extended and limits.get("assigns") and not limits.get("ids")
        if is_split and may_be_experiment:
            return flag.assigned(str(variant))
        return flag.served(variant, "SPLIT" if is_split else "TARGETING_MATCH")

    def _takes_node(self, limits: Mapping[str, Any], fields: dict[str, Any]) -> bool:
        if limits.get("needsNode") or "$flagd" in fields or (RECEIPT in fields and limits.get("assigns")):
            return True
        return not self._is_extended and _is_beyond_flagd(limits, fields)


def _choose_without_lists(definition: Any, rule: Callable[[Any], Choice], scope: dict[Any, Any]) -> Choice:
    """The rule asks for a list that the provider lacks, so the variant must be the same with and without the user."""
    reading: Reading = scope[READING]

    def possible_choices(assumed: Mapping[str, bool]) -> list[Choice]:
        reading.assume(assumed)
        try:
            return [rule(scope)]
        except UnknownList as unknown:
            if len(assumed) >= MAX_UNKNOWN_LISTS:
                raise Inexact from None
            cases = ({**assumed, unknown.name: is_listed} for is_listed in (False, True))
            return [choice for case in cases for choice in possible_choices(case)]

    choices = possible_choices({})
    variants = [variant_name(definition, choice.variant) for choice in choices]
    if any(variant != variants[0] for variant in variants):
        raise Inexact
    # Guardrails tell a split's users by their reason, so that must be certain too while a node answers.
    if len({(choice.variant is None, choice.is_split) for choice in choices}) > 1 and not reading.may_guess:
        raise Inexact
    # A possible exposure is reported, and the node decides.
    return max(choices, key=lambda choice: choice.variant is not None and choice.is_split)
