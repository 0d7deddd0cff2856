"""The flags of a sync document, and their answers as far as they are exact without a node."""

import json
import time
from copy import deepcopy
from typing import Any

from .context import RECEIPT
from .logic import MAX_SAFE_INTEGER, Inexact, Rule, Setting, compile_choice, look_up

MAX_ID_BYTES = 1_024


def _is_id_or_missing(value: Any) -> bool:
    if isinstance(value, str):
        return 0 < len(value.encode()) <= MAX_ID_BYTES
    return value is None or (type(value) in (int, float) and value % 1 == 0 and abs(value) <= MAX_SAFE_INTEGER)


def _needs_node(limits: dict[str, Any], fields: dict[str, Any]) -> bool:
    if limits.get("needsNode") or "$flagd" in fields:
        return True
    if limits.get("assigns") and (RECEIPT in fields or "anonymousId" in fields):
        return True
    paths = [*limits.get("ids", ()), *(["targetingKey"] if limits.get("assigns") else [])]
    return not all(_is_id_or_missing(look_up(fields, path)) for path in paths)


class Rules:
    def __init__(self, text: str) -> None:
        document = json.loads(text)
        self.text = text
        self._flags: dict[str, dict[str, Any]] = document["flags"]
        # What a node says about evaluating each flag here.
        self._limits: dict[str, dict[str, Any]] = document.get("featureops", {}).get("limits", {})
        # None for a rule that only a node can evaluate.
        self._compiled: dict[str, Rule | None] = {}

    def changed_since(self, earlier: "Rules") -> list[str]:
        def shown(rules: Rules, key: str) -> object:
            return rules._flags.get(key), rules._limits.get(key, {}).get("fractional")

        return [key for key in earlier._flags | self._flags if shown(earlier, key) != shown(self, key)]

    def answer(self, key: str, fields: dict[str, Any], *, approximate: bool = False) -> dict[str, Any] | None:
        """An OFREP answer, or None if it takes a node. `approximate` leaves out what nodes know about the user."""
        flag = self._flags.get(key)
        if flag is None:
            return {"errorCode": "FLAG_NOT_FOUND", "errorDetails": f"flag {key!r} does not exist"}
        targeting, metadata = flag.get("targeting"), dict(flag.get("metadata", {}))
        if flag["state"] == "DISABLED":
            return {"reason": "DISABLED", "metadata": metadata}
        if metadata.get("featureopsIncomplete"):
            return None
        try:
            chosen, is_split = self._choose(key, targeting, fields, approximate) if targeting else (None, False)
        except Inexact:
            return None
        if chosen is None and not flag.get("defaultVariant"):
            return {"reason": "DEFAULT", "metadata": metadata}
        variant = (
            str(chosen).lower() if isinstance(chosen, bool) else flag["defaultVariant"] if chosen is None else chosen
        )
        if not isinstance(variant, str) or (value := flag["variants"].get(variant)) is None:
            return None
        ruled = "SPLIT" if is_split and self._limits[key]["native"] else "TARGETING_MATCH"
        reason = ruled if chosen is not None else "DEFAULT" if targeting else "STATIC"
        return {"variant": variant, "value": deepcopy(value), "reason": reason, "metadata": metadata}

    def _choose(self, flag: str, targeting: object, fields: dict[str, Any], approximate: bool) -> Any:
        limits = self._limits.get(flag)
        if limits is None or (not approximate and _needs_node(limits, fields)):
            raise Inexact
        if flag not in self._compiled:
            try:
                self._compiled[flag] = compile_choice(targeting, Setting(flag, limits["fractional"]))
            except Inexact:
                self._compiled[flag] = None
        if (rule := self._compiled[flag]) is None:
            raise Inexact
        return rule(fields | {"$flagd": {"flagKey": flag, "timestamp": int(time.time())}})
