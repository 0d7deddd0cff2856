"""Generates conditions with every operator and option, and values near their edges. Only a node says what they give."""

import random
from typing import Any

from sdk.python.generated import Json, weighted

VALUES: dict[str, list[Any]] = {
    "name": [
        "Ada@ACME.example",
        "ÉMILE@acme.example",
        "ΟΔΟΣ",
        "İstanbul",
        "ab\nba",
        "a b_1",
        "x\r\nab",
        "",
        "aab9",
        "K",
    ],
    "ip": [
        *("10.1.2.3", "11.0.0.0", "010.1.2.3", "10.1.2", "10.1.2.256", "::ffff:10.9.9.9", "2001:DB8::7"),
        *("2001:db9::", "fe80::1%eth0", "::1", "2001:db8:0:0:0:0:0:1", "1::2::3", " 10.1.2.3"),
    ],
    "seen": [
        *("2026-01-01", "2026-01-01T12:00:00Z", "2026-01-01t12:00:00.0019z", "2026-01-01 13:00:00 +01", "2026-02-30"),
        *(
            "2026-01-01T11:59:60-00:00",
            "2026-01-01T06:30:00-0531",
            "2025-12-31T23:59:59",
            "2026-01-02x",
            "2026-01-01T24:00:00Z",
        ),
        *(1_767_268_800, 1_767_268_800_001, 1_767_225_599.5, 1_767_312_000_000),
    ],
    "amount": [
        18,
        "18",
        "18.0",
        "+1.8e1",
        ".5",
        "1_8",
        "inf",
        1e22,
        1e-7,
        True,
        "true",
        "9007199254740993",
        [18, "x"],
        1,
    ],
    "build": [
        "2.10.0.5",
        "2.10.0.05",
        "02.010.00",
        "2.09.1-rc.01",
        "2.10.0.12",
        "2.10.0",
        "v2.10.1-rc.1",
        "2.10.0.+5",
        "2.10.0-a.5",
        "2.9.9.99",
        "3",
    ],
    "groups": [["Staff"], ["x", "STAFF", 3], ["staff"], ["Staffing"], "STAFFING", []],
    "team": [7, "7", "größe", "", 7.5, {"id": 1}, ["x"], "😀"],
}
COMPARISONS: list[tuple[str, str, list[Any]]] = [
    ("name", "ENDS_WITH", ["@ACME.example"]),
    ("name", "STARTS_WITH", ["émile", "i̇"]),
    ("name", "IN", ["οδος", "k", ""]),
    ("name", "NOT_EQUALS", ["ada@acme.example"]),
    ("name", "CONTAINS", ["B", "@"]),
    ("groups", "CONTAINS", ["Staff"]),
    ("ip", "IN_NETWORK", ["10.7.0.0/8", "2001:db8::/32"]),
    ("ip", "IN_NETWORK", ["::/0", "11.0.0.0"]),
    ("seen", "GREATER", ["2026-01-01T12:00:00Z"]),
    ("seen", "LESS_OR_EQUAL", ["2026-01-01T12:00:00Z"]),
    ("seen", "LESS_OR_EQUAL", ["2026-01-01"]),
    ("seen", "GREATER_OR_EQUAL", ["2026-01-01"]),
    ("currentTime", "GREATER", ["2020-01-01T00:00:00Z"]),
    ("currentTime", "GREATER_OR_EQUAL", ["2020-01-01"]),
    ("amount", "EQUALS", [18]),
    ("amount", "IN", ["18", "10000000000000000000000", "0.0000001", "true"]),
    ("amount", "GREATER", [0.5]),
    ("amount", "CONTAINS", [18, "8"]),
    ("build", "GREATER", ["2.10.0.5"]),
    ("build", "LESS_OR_EQUAL", ["2.10.0"]),
    ("team", "NOT_EXISTS", []),
    ("team.id", "EQUALS", [1]),
    ("missing", "STARTS_WITH", ["user-"]),
    ("targetingKey", "IN", [12, "user-3", "user-4"]),
]
OPTIONS = ["negate", "ignoreCase", "anyItem", "convert", "orTargetingKey"]
HASH_FUNCTIONS = [
    *("LAUNCHDARKLY", "UNLEASH", "UNLEASH_VARIANT", "GROWTHBOOK_1", "GROWTHBOOK_2"),
    *("FLIPT", "FLIPT_THRESHOLD", "FLAGSMITH"),
]
ATOMS = [*"abAé@k1", ".", r"\d", r"\w", r"\W", r"\s", r"\.", "[^a-c]", "[X-b]", "[[:upper:]é]", r"[\d_]", "(?s:.)"]
ASSERTIONS = ["^", "$", r"\b", r"\B", r"\z", r"\b{start}", "(?m:^)", "(?mR:$)", "(?i)"]


def pattern(rng: random.Random, depth: int = 0) -> str:
    def piece() -> str:
        if rng.random() < 0.2:
            return rng.choice(ASSERTIONS)
        is_group = depth < 2 and rng.random() < 0.2
        atom = f"({pattern(rng, depth + 1)}|{pattern(rng, depth + 1)})" if is_group else rng.choice(ATOMS)
        return atom + rng.choice(["", "", "", "*", "+", "?", "{2}", "{1,3}", "{2,}", "+?"])

    return "".join(piece() for _ in range(rng.randint(1, 3)))


def hashing(rng: random.Random, function: str) -> Json:
    attributes = rng.choice([[], ["team"], ["team", "targetingKey"]])
    return {"function": function, "seed": rng.choice(["pay.salt.", "größe"]), "attributes": attributes, "buckets": 7}


def options(rng: random.Random) -> Json:
    chosen = {name: True for name in OPTIONS if rng.random() < (0.6 if name in ("ignoreCase", "convert") else 0.3)}
    return {"options": chosen} if chosen else {}


def conditions(rng: random.Random) -> list[Json]:
    """Each comparison, some patterns, and the buckets of each other product."""
    found = [{"attribute": name, "operator": operator, "values": values} for name, operator, values in COMPARISONS]
    found += [{"attribute": "name", "operator": "MATCHES", "values": [pattern(rng)]} for _ in range(12)]
    found = [condition | options(rng) for condition in found]
    in_buckets = {"operator": "IN_BUCKETS", "values": [0.2, 0.7]}
    return found + [in_buckets | {"options": {"hashing": hashing(rng, name)}} for name in HASH_FUNCTIONS]


def vendor_split(rng: random.Random) -> Json:
    return {"variants": weighted(rng), "hashing": hashing(rng, rng.choice(HASH_FUNCTIONS))}


def attributes(rng: random.Random) -> Json:
    return {name: rng.choice(values) for name, values in VALUES.items() if rng.random() < 0.9}
