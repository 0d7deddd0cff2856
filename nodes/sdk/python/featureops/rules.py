"""The flags of a sync document, and their answers as far as they are exact without a node."""

import json
import time
from collections.abc import Callable, Mapping
from copy import deepcopy
from typing import Any

from .context import RECEIPT
from .extension import READING, Extension, Reading, UnknownList, variant_name
from .logic import Choice, Setting, compile_choice, look_up
from .user_sets import UserSets
from .values import Inexact, id_text

# Each list that the provider lacks doubles the evaluations of a read.
MAX_UNKNOWN_LISTS = 4
# Marks an answer that an experiment on users chose.
IS_ASSIGNMENT = "isAssignment"


def _is_beyond_flagd(limits: dict[str, Any], fields: dict[str, Any]) -> bool:
    """Whether flagd's operators would misjudge this context. Nodes up to 0.1.3 send no others."""
    if limits.get("assigns") and "anonymousId" in fields:
        return True
    paths = [*limits.get("ids", ()), *(["targetingKey"] if limits.get("assigns") else [])]
    values = (look_up(fields, path) for path in paths)
    return any(value is not None and id_text(value) is None for value in values)


def _mentions(rule: object, names: set[str]) -> bool:
    text = json.dumps(rule)
    return any(json.dumps(name) in text for name in names)


def _served(flag: dict[str, Any], variant: object, reason: str) -> dict[str, Any] | None:
    answer = {"reason": reason, "metadata": dict(flag.get("metadata", {}))}
    if variant is None:
        return answer
    if not isinstance(variant, str) or (value := flag["variants"].get(variant)) is None:
        return None
    return answer | {"variant": variant, "value": deepcopy(value)}


class Rules:
    def __init__(self, text: str) -> None:
        document = json.loads(text)
        self.text = text
        self._flags: dict[str, dict[str, Any]] = document["flags"]
        if not all("state" in flag and isinstance(flag["variants"], dict) for flag in self._flags.values()):
            raise ValueError("not a document of flags")
        extension = document.get("featureops", {})
        # What a node says about evaluating each flag here.
        self._limits: dict[str, dict[str, Any]] = extension.get("limits", {})
        # The flags with `--stale-after`.
        self._stale: dict[str, dict[str, Any]] = extension.get("stale", {})
        # The keys of the flags that pages may see. None in a document that has only flagd's operators.
        self.client_flags: list[str] | None = extension.get("clientFlags")
        segments, prerequisites = extension.get("segments", {}), extension.get("prerequisites", {})
        self._shared = {name: (segments.get(name), prerequisites.get(name)) for name in segments | prerequisites}
        self._extension = Extension(segments, prerequisites)
        # None for a rule that only a node can evaluate.
        self._compiled: dict[str, Callable[[Any], Choice] | None] = {}
        self._fingerprints: dict[str, int] = {}

    @property
    def can_expire(self) -> bool:
        return bool(self._stale)

    def is_expired(self, key: str, age: float) -> bool:
        """Whether rules that are `age` seconds old are beyond the flag's `--stale-after`, or a prerequisite's."""
        return key in self._stale and age * 1_000 > self._stale[key]["afterMs"]

    def needs_node(self, key: str) -> bool:
        return bool(self._limits.get(key, {}).get("needsNode"))

    def may_expose(self, key: str, reason: str) -> bool:
        """Whether an experiment, rollout or holdout may count this read. Only native rules give the reason SPLIT."""
        limits = self._limits.get(key, {})
        may_be_split = reason == "SPLIT" or not limits.get("native")
        counts_splits = limits.get("assigns") or limits.get("countsUsers")
        return reason != "STALE" and bool(limits.get("needsNode") or (counts_splits and may_be_split))

    def assigned(self, key: str, variant: str) -> dict[str, Any] | None:
        answer = _served(self._flags[key], variant, "SPLIT")
        return answer and answer | {IS_ASSIGNMENT: True}

    def expiry(self, key: str) -> dict[str, Any]:
        """The flag's `--stale-after`, as OFREP's answers tell it to a page."""
        if not (stale := self._stale.get(key)):
            return {}
        safe = _served(self._flags[key], stale.get("variant"), "STALE") or {}
        served = {name: safe[name] for name in ("variant", "value") if name in safe}
        return {"featureops": {"staleAfterMs": stale["afterMs"]} | ({"safe": served} if served else {})}

    def fingerprint(self, key: str) -> int:
        """Changes with the flag's rules and its experiment's shares."""
        if key not in self._fingerprints:
            self._fingerprints[key] = hash(json.dumps(self._flags.get(key, {}).get("targeting")))
        return self._fingerprints[key]

    def changed_since(self, earlier: "Rules", changed_lists: set[str]) -> list[str]:
        """The flags that differ, or that use a segment, a prerequisite or a list that does."""
        if earlier is self and not changed_lists:
            return []
        changed = changed_lists | {name for name, rule in self._shared.items() if rule != earlier._shared.get(name)}
        while changed and (
            users := {name for name, rule in self._shared.items() if name not in changed and _mentions(rule, changed)}
        ):
            changed |= users

        def shown(rules: Rules, key: str) -> object:
            return rules._flags.get(key), rules._limits.get(key, {}).get("fractional")

        def has_changed(key: str) -> bool:
            uses_changed = bool(changed) and _mentions(self._flags.get(key), changed)
            return uses_changed or shown(earlier, key) != shown(self, key)

        return list(filter(has_changed, earlier._flags | self._flags))

    def answer(
        self, key: str, fields: dict[str, Any], age: float, sets: UserSets, *, approximate: bool
    ) -> dict[str, Any] | None:
        """An OFREP answer, or None if it takes a node. `approximate` leaves out what only nodes know about the user."""
        flag = self._flags.get(key)
        if flag is None:
            return {"errorCode": "FLAG_NOT_FOUND", "errorDetails": f"flag {key!r} does not exist"}
        if self.is_expired(key, age):
            stale = self._stale[key]
            return None if stale.get("inherited") else _served(flag, stale.get("variant"), "STALE")
        if flag["state"] == "DISABLED":
            return _served(flag, None, "DISABLED")
        if flag.get("metadata", {}).get("featureopsIncomplete"):
            return None
        if not flag.get("targeting"):
            default = variant_name(flag, None)
            return _served(flag, default, "STATIC" if default else "DEFAULT")
        try:
            choice = self._choose(key, fields, sets, approximate)
        except Inexact:
            return None

        variant, limits = variant_name(flag, choice.variant), self._limits[key]
        if choice.variant is None:
            return _served(flag, variant, "DEFAULT")
        is_split = choice.is_split and limits["native"]
        # With flagd's operators alone, an experiment looks like any other split.
        may_be_experiment = self.client_flags is None and limits.get("assigns") and not limits.get("ids")
        if choice.is_assignment or (is_split and may_be_experiment):
            return self.assigned(key, str(variant))
        return _served(flag, variant, "SPLIT" if is_split else "TARGETING_MATCH")

    def _takes_node(self, limits: dict[str, Any], fields: dict[str, Any]) -> bool:
        if limits.get("needsNode") or "$flagd" in fields or (limits.get("assigns") and RECEIPT in fields):
            return True
        return self.client_flags is None and _is_beyond_flagd(limits, fields)

    def _rule(self, key: str) -> Callable[[Any], Choice]:
        if key not in self._compiled:
            setting = Setting(key, self._limits[key]["fractional"], self._extension)
            try:
                self._compiled[key] = compile_choice(self._flags[key]["targeting"], setting)
            except Inexact:
                self._compiled[key] = None
        if (rule := self._compiled[key]) is None:
            raise Inexact
        return rule

    def _choose(self, key: str, fields: dict[str, Any], sets: UserSets, approximate: bool) -> Choice:
        """If the rule asks for a list that the provider lacks, the variant must be the same with and without the user."""
        limits = self._limits.get(key)
        if limits is None or (not approximate and self._takes_node(limits, fields)):
            raise Inexact
        rule = self._rule(key)
        scope = fields | {"$flagd": {"flagKey": key, "timestamp": int(time.time())}}

        def possible_choices(assumed: Mapping[str, bool]) -> list[Choice]:
            scope[READING] = Reading(sets, bool(limits.get("hasLinks")), approximate, assumed)
            try:
                return [rule(scope)]
            except UnknownList as unknown:
                if len(assumed) >= MAX_UNKNOWN_LISTS:
                    raise Inexact from None
                cases = ({**assumed, unknown.name: is_listed} for is_listed in (False, True))
                return [choice for case in cases for choice in possible_choices(case)]

        choices = possible_choices({})
        if len(choices) == 1:
            return choices[0]
        variants = [variant_name(self._flags[key], choice.variant) for choice in choices]
        if any(variant != variants[0] for variant in variants):
            raise Inexact
        # Guardrails tell a split's users by their reason, so that must be certain too while a node answers.
        if len({(choice.variant is None, choice.is_split) for choice in choices}) > 1 and not approximate:
            raise Inexact
        # A possible exposure is reported, and the node decides.
        return max(choices, key=lambda choice: choice.variant is not None and choice.is_split)
