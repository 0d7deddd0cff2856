"""Generates flags and contexts, and says what native rules serve, sharing no code with the product."""

import random
import re
import time
from datetime import datetime
from typing import Any

import cbor2
import mmh3

Json = dict[str, Any]
VARIANTS = ["a", "b", "c"]
USUAL: dict[str, list[Any]] = {
    "country": ["DE", "FR", "日本", "de"],
    "email": ["ada@shop.example", "émile@mail.example", "😀@shop.example"],
    "age": [0, 1, 17, 18, 18.5, -3],
    "beta": [True, False],
    "version": ["1.9.0", "2.10.0", "2.10.0-rc.1", "v3", "2.2", "latest", "2.9.9.9", "2.10.0.4", "2.10.0.12"],
    "tags": [["x"], ["y", 1], [], [True]],
    "accountId": [7, "7", "acme", "größe", 8.0, 123456789012],
}
AWKWARD: list[Any] = ["", "18", "true", 1e-7, 1e22, 0.5, True, 1, ["DE"], [[1]], {"plan": "pro"}, {}, "x" * 1_100]
CONDITIONS: list[tuple[str, str, list[Any]]] = [
    ("country", "EQUALS", ["DE"]),
    ("country", "NOT_IN", ["FR", "日本"]),
    ("country", "EXISTS", []),
    ("email", "ENDS_WITH", ["@shop.example"]),
    ("email", "STARTS_WITH", ["é", "😀"]),
    ("email", "CONTAINS", ["mail"]),
    ("age", "GREATER_OR_EQUAL", [18]),
    ("age", "LESS", [1]),
    ("age", "IN", [0, 1, 18]),
    ("beta", "EQUALS", [True]),
    ("beta", "NOT_EQUALS", [False]),
    ("version", "GREATER_OR_EQUAL", ["2.10.0"]),
    ("version", "GREATER_OR_EQUAL", ["2.10.0.5"]),
    ("tags", "CONTAINS", [1]),
    ("tags", "CONTAINS", ["x"]),
    ("org.plan", "EQUALS", ["pro"]),
    ("org.length", "GREATER_OR_EQUAL", [3]),
    ("constructor", "NOT_EXISTS", []),
    ("", "IN_SEGMENT", ["adults"]),
    ("", "NOT_IN_SEGMENT", ["listed"]),
    ("", "IN_SEGMENT", ["staff"]),
]
# The segment `staff` also has everyone from France.
LISTS = {
    "listed": [f"user-{number}" for number in range(0, 200, 3)],
    "staff": [f"{prefix}{number}" for prefix in ("user-", "ü", "用户😀") for number in range(0, 200, 2)],
}
# Over, under way and not begun. The long one moves too slowly for a user to cross it during a test.
RAMPS = [
    ("2020-01-01", "2020-01-02", 700, 6_300),
    ("2000-01-01", "2060-01-01", 0, 10_000),
    ("2090-01-01", "2090-01-02", 3_100, 9_000),
]
LOGIC: list[Json] = [
    {"==": [{"var": "age"}, 18]},
    {"!=": [{"var": "country"}, "DE"]},
    {"<": [{"var": "age"}, 18]},
    {"<=": ["DE", {"var": "country"}]},
    {"in": ["shop", {"var": "email"}]},
    {"in": [{"var": "beta"}, [1, "true", False]]},
    {"!!": {"var": "tags"}},
    {"or": [{"var": "org"}, {"var": ["beta", False]}]},
    {"sem_ver": [{"var": "version"}, "^", "2.0.0"]},
    {"some": [{"var": "tags"}, {"===": [{"var": ""}, "x"]}]},
    {"missing": ["age"]},
    {"==": [{"%": [{"var": "age"}, 2]}, 0]},
]
BUCKETED_BY: list[list[Any]] = [[], [{"var": "email"}], [{"cat": [{"var": "$flagd.flagKey"}, {"var": "accountId"}]}]]


def context(rng: random.Random, number: int, *, awkward: bool) -> Json:
    fields = {name: rng.choice(values) for name, values in USUAL.items() if rng.random() < 0.8}
    fields |= {"org": {"plan": rng.choice(["pro", "free"]), "length": number % 7}}
    keys = [f"user-{number}", f"ü{number}", f"用户😀{number}", "k" * 30 + str(number), "k" * 300 + str(number)]
    fields["targetingKey"] = rng.choice(keys)
    if awkward:
        fields |= {name: rng.choice(AWKWARD) for name in [*USUAL, "org"] if rng.random() < 0.4}
        if rng.random() < 0.2:
            del fields["targetingKey"]
    return fields


def weighted(rng: random.Random) -> list[Json]:
    share = rng.randrange(1, 10_000) if rng.random() < 0.9 else rng.choice([0, 10_000])
    weights = zip(rng.sample(VARIANTS, 2), [share, 10_000 - share], strict=True)
    return [{"variant": variant, "weightBasisPoints": weight} for variant, weight in weights]


def ramp(rng: random.Random) -> Json:
    (start, end, at_start, at_end), (variant, otherwise) = rng.choice(RAMPS), rng.sample(VARIANTS, 2)
    times = {"startTime": f"{start}T00:00:00Z", "endTime": f"{end}T00:00:00Z"}
    return {"variant": variant, "otherwise": otherwise, "startBasisPoints": at_start, "endBasisPoints": at_end, **times}


def sticky_splits(flag: Json) -> list[Json]:
    return [rule["split"] for rule in flag.get("rules", []) if rule.get("split", {}).get("sticky")]


def native_flag(rng: random.Random, earlier: list[str]) -> Json:
    def rule(number: int) -> Json:
        picked = rng.sample(CONDITIONS, rng.choice([0, 1, 1, 2]))
        conditions = [{"attribute": name, "operator": op, "values": values} for name, op, values in picked]
        split = {
            "variants": weighted(rng),
            "attribute": rng.choice(["", "", "accountId", "org.length"]),
            "sticky": rng.random() < 0.4,
        }
        serves: list[Json] = [{"split": split}, {"ramp": ramp(rng)}, {"variant": rng.choice(VARIANTS)}]
        return {"id": f"r{number}", "conditions": conditions, **rng.choices(serves, [3, 1, 2])[0]}

    flag = plain_flag(rng) | {"rules": [rule(number) for number in range(rng.randint(1, 5))]}
    if earlier and rng.random() < 0.3:
        flag["prerequisites"] = [{"flag": rng.choice(earlier), "variants": rng.sample(VARIANTS, 2)}]
    if rng.random() < 0.2:
        flag["forced"] = {f"user-{number}": "c" for number in range(0, 200, 5)}
    return flag | ({"disabled": True, "disabledServesSafe": rng.random() < 0.5} if rng.random() < 0.1 else {})


def plain_flag(rng: random.Random) -> Json:
    default = {"defaultVariant": rng.choice(VARIANTS)} if rng.random() < 0.9 else {}
    return {"type": "VALUE_TYPE_STRING", "variants": {name: name for name in VARIANTS}, "safeVariant": "a", **default}


def logic(rng: random.Random) -> Json:
    split = {"fractional": [*rng.choice(BUCKETED_BY), ["a", 1], ["b"], ["c", rng.randrange(5)]]}
    return {"if": [rng.choice(LOGIC), rng.choice(["b", split]), rng.choice(LOGIC), split, rng.choice(["c", None])]}


def kind(value: object) -> type:
    return float if type(value) is int else type(value)


def look_up(path: str, fields: Json) -> Any:
    seen: Any = fields
    for key in path.split("."):
        seen = seen.get(key) if isinstance(seen, dict) else None
    return seen


def parts(version: str) -> list[int]:
    return [*map(int, version.lstrip("v").split(".")), 0, 0, 0][:4]


def holds(condition: Json, fields: Json) -> bool:
    seen = look_up(condition["attribute"], fields)

    operator, values = condition["operator"], condition["values"]
    if operator.startswith("NOT_"):
        return not holds(condition | {"operator": operator.removeprefix("NOT_")}, fields)
    match operator:
        case "IN_SEGMENT" if values[0] in LISTS:
            is_listed = fields.get("targetingKey") in LISTS[values[0]]
            return is_listed or (values == ["staff"] and fields.get("country") == "FR")
        case "IN_SEGMENT":
            return kind(fields.get("age")) is float and fields["age"] >= 18
        case "EXISTS":
            return seen is not None
        case "EQUALS" | "IN":
            return any(kind(seen) is kind(value) and seen == value for value in values)
        case "CONTAINS" if isinstance(seen, list):
            return any(kind(item) is kind(values[0]) and item == values[0] for item in seen)
        case "CONTAINS":
            return isinstance(seen, str) and isinstance(values[0], str) and values[0] in seen
        case "STARTS_WITH" | "ENDS_WITH":
            return isinstance(seen, str) and getattr(seen, operator.replace("_", "").lower())(tuple(values))
        case "GREATER_OR_EQUAL" if isinstance(values[0], str):
            is_version = isinstance(seen, str) and re.fullmatch(r"v?\d+(\.\d+){0,3}", seen)
            return bool(is_version) and parts(seen) >= parts(values[0])
    return kind(seen) is float and (seen < values[0] if operator == "LESS" else seen >= values[0])


def bucket(version: int, key: str, attribute: str, fields: Json) -> float | None:
    """The user's place from 0 to 10,000, with the fraction that a ramp needs."""
    unit = look_up(attribute or "targetingKey", fields)
    if kind(unit) is float and unit is not None and unit % 1 == 0 and abs(unit) < 2**53:
        unit = str(int(unit))
    if not isinstance(unit, str) or not 0 < len(unit.encode()) <= 1_024:
        return None
    data = (key + unit).encode() if version == 2 else cbor2.dumps(key + unit if attribute else [key, unit])
    return mmh3.hash(data, signed=False) * 10_000 / 2**32


def ranges(rule: Json) -> list[tuple[str, float]]:
    """The variants of a split or a ramp, in the order of their buckets, and how many each has."""
    if "ramp" in rule:
        own = rule["ramp"]
        start, end = (datetime.fromisoformat(own[name]).timestamp() for name in ("startTime", "endTime"))
        progress = min(max((time.time() - start) / (end - start), 0), 1)
        share = own["startBasisPoints"] + progress * (own["endBasisPoints"] - own["startBasisPoints"])
        return [(own["variant"], share), (own["otherwise"], 10_000 - share)]
    variants = rule["split"]["variants"]
    if runs := rule["split"].get("runs"):
        return [(variants[run.get("arm", 0)]["variant"], run["length"]) for run in runs]
    return [(own["variant"], own["weightBasisPoints"]) for own in variants]


def expected(flags: dict[str, Json], key: str, fields: Json, version: int) -> str | None:
    flag = flags[key]
    default: str | None = flag.get("defaultVariant")
    if flag.get("trip"):
        return "a"
    if flag.get("disabled"):
        return "a" if flag["disabledServesSafe"] else None
    if fields.get("targetingKey") in flag.get("forced", {}):
        return "c"
    for needed in flag.get("prerequisites", []):
        is_off = flags[needed["flag"]].get("disabled") and not flags[needed["flag"]].get("trip")
        if is_off or expected(flags, needed["flag"], fields, version) not in needed["variants"]:
            return default
    for rule in flag["rules"]:
        if all(holds(condition, fields) for condition in rule["conditions"]):
            if "variant" in rule:
                return str(rule["variant"])
            if (place := bucket(version, key, rule.get("split", {}).get("attribute", ""), fields)) is None:
                return default
            for variant, length in ranges(rule):
                if (place := place - length) < 0:
                    return variant
    return default
