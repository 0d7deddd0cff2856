"""Adds a segment that names its users to each product's export. If it is used, the flag `in-NAME` is on for them."""

import json
import random
import zlib
from collections.abc import Callable, Collection, Mapping
from typing import Any

from migration import vendors

Export = dict[str, Any]
Lists = Mapping[str, list[str]]


def number_of(name: str) -> int:
    return 10_000 + zlib.crc32(name.encode()) % 1_000_000


def launchdarkly(export: Export, name: str, users: list[str], is_used: bool) -> None:
    export["segments"][name] = {"key": name, "salt": "s", "version": 1, "included": users}
    if is_used:
        clause = {"attribute": "", "op": "segmentMatch", "values": [name]}
        export["flags"][f"in-{name}"] = {
            "key": f"in-{name}",
            "version": 1,
            "salt": "s",
            "on": True,
            "variations": [True, False],
            "offVariation": 1,
            "rules": [{"variation": 0, "clauses": [clause]}],
            "fallthrough": {"variation": 1},
        }


def unleash(export: Export, name: str, users: list[str], is_used: bool) -> None:
    constraint = {"contextName": "userId", "operator": "IN", "values": users}
    export["segments"].append({"id": number_of(name), "name": name, "constraints": [constraint]})
    if is_used:
        strategy = {"name": "default", "segments": [number_of(name)]}
        export["features"].append({"name": f"in-{name}", "enabled": True, "strategies": [strategy]})


def growthbook(export: Export, name: str, users: list[str], is_used: bool) -> None:
    export["savedGroups"][name] = users
    if is_used:
        rule = {"force": True, "condition": {"id": {"$inGroup": name}}}
        export["features"][f"in-{name}"] = {"defaultValue": False, "rules": [rule]}


def flipt(export: Export, name: str, users: list[str], is_used: bool) -> None:
    constraint = {"type": "ENTITY_ID_COMPARISON_TYPE", "property": "entityId", "operator": "isoneof"}
    constraints = [constraint | {"value": json.dumps(users)}]
    export["segments"].append({"key": name, "match_type": "ALL_MATCH_TYPE", "constraints": constraints})
    if is_used:
        rollouts = [{"segment": {"key": name, "value": True}}]
        flag = {"key": f"in-{name}", "type": "BOOLEAN_FLAG_TYPE", "enabled": False, "rollouts": rollouts}
        export["flags"].append(flag)


def flagsmith(export: Export, name: str, users: list[str], is_used: bool) -> None:
    state = {
        "feature": {"id": number_of(name), "name": f"in-{name}", "type": "STANDARD"},
        "enabled": False,
        "feature_state_value": None,
        "django_id": number_of(name),
        "multivariate_feature_state_values": [],
    }
    override = state | {"enabled": True, "feature_segment": {"priority": 1}}
    condition = {"property_": "$.identity.identifier", "operator": "IN", "value": ",".join(users)}
    rules = [{"type": "ALL", "rules": [], "conditions": [condition]}]
    segment = {"id": number_of(name), "name": name, "rules": rules, "feature_states": [override] if is_used else []}
    export["project"]["segments"].append(segment)
    if is_used:
        export["feature_states"].append(state)


ADDERS = {add.__name__: add for add in (launchdarkly, unleash, growthbook, flipt, flagsmith)}
EMPTY_EXPORTS: dict[str, Export] = {
    "launchdarkly": {"flags": {}, "segments": {}},
    "unleash": {"version": 2, "features": [], "segments": []},
    "growthbook": {"features": {}, "savedGroups": {}},
    "flipt": {"namespace": "default", "flags": [], "segments": []},
    "flagsmith": {"api_key": "k", "feature_states": [], "project": {"segments": []}},
}


def adding(vendor: str, lists: Lists, unused: Collection[str]) -> Callable[[Export], None]:
    def extend(export: Export) -> None:
        for name, users in lists.items():
            ADDERS[vendor](export, name, users, name not in unused)

    return extend


def generated(vendor: str, rng: random.Random, lists: Lists, unused: Collection[str] = ()) -> tuple[Export, Any]:
    """A generated export with these lists, and the answers of the vendor's SDK."""
    extend = adding(vendor, lists, unused)
    if vendor == "flipt":
        return vendors.flipt(rng, extend=extend)
    export, answers = getattr(vendors, vendor)(rng, extend)

    # The lists' features have no value at Flagsmith, so the import makes no second flag for them.
    absent = {f"in-{name}.value" for name in lists}
    return export, lambda fields: {key: value for key, value in answers(fields).items() if key not in absent}


def alone(vendor: str, lists: Lists, unused: Collection[str] = ()) -> Export:
    """An export that has only these lists and their flags."""
    export: Export = json.loads(json.dumps(EMPTY_EXPORTS[vendor]))
    adding(vendor, lists, unused)(export)
    return export
