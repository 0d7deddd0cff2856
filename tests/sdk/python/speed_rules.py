"""The benchmarks' rule, for featureops, LaunchDarkly and Unleash: half of the users on two plans get the feature."""

import json
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import Node

PLANS = ["pro", "team"]
WRITERS = 16


def set_flag(node: Node, key: str, percent: int = 50) -> None:
    weights = {"on": 100 * percent, "off": 100 * (100 - percent)}
    shares = [{"variant": variant, "weightBasisPoints": weight} for variant, weight in weights.items()]
    condition = {"attribute": "plan", "operator": "IN", "values": PLANS}
    flag = {
        "name": f"environments/production/flags/{key}",
        "type": "VALUE_TYPE_BOOLEAN",
        "variants": {"on": True, "off": False},
        "defaultVariant": "off",
        "safeVariant": "off",
        "rules": [{"id": "plans", "conditions": [condition], "split": {"variants": shares}}],
    }
    node.call("FlagService/SetFlag", flag=flag)


def set_flags(node: Node, keys: Iterable[str]) -> None:
    with ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(lambda key: set_flag(node, key), keys))


def start_experiment(node: Node, key: str) -> None:
    """An experiment takes the users whom no rule has taken, so the rule names the other plans."""
    variants = "--type boolean --variant on=true --variant off=false --default off --safe off"
    node.read(f"flag set {key} {variants} --rule 'plan not in {json.dumps(PLANS)} -> off'")
    node.read("metric set orders --kind count")
    arms = "--arm off --arm on --established on --policy fixed"
    node.read(f"experiment create {key} --flag {key} {arms} --primary-metric orders")
    node.read(f"experiment start {key}")


def write_for_launchdarkly(file: Path, keys: Iterable[str]) -> None:
    clause = {"contextKind": "user", "attribute": "plan", "op": "in", "values": PLANS, "negate": False}
    rollout = {"variations": [{"variation": variation, "weight": 50_000} for variation in (0, 1)]}
    flag = {
        "version": 1,
        "on": True,
        "salt": "salt",
        "variations": [True, False],
        "offVariation": 1,
        "fallthrough": {"variation": 1},
        "rules": [{"id": "plans", "clauses": [clause], "rollout": rollout}],
    }
    file.write_text(json.dumps({"flags": {key: flag | {"key": key} for key in keys}}))


def write_for_unleash(file: Path, keys: Iterable[str]) -> None:
    def feature(key: str) -> dict[str, object]:
        strategy = {
            "name": "flexibleRollout",
            "parameters": {"rollout": "50", "stickiness": "userId", "groupId": key},
            "constraints": [{"contextName": "plan", "operator": "IN", "values": PLANS}],
        }
        return {"name": key, "enabled": True, "strategies": [strategy]}

    file.write_text(json.dumps({"version": 2, "features": [feature(key) for key in keys]}))
