"""Scores `featureops ask` on labelled sentences that the parser cannot read, with a language model behind it."""

import json
import shlex
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from harness import Node

FOLDER = Path(__file__).parent
BOOLEAN_FLAGS = [
    "dark-mode",
    "search-v2",
    "wishlist",
    "promo-banner",
    "express-checkout",
    "bulk-export",
    "video-player",
]
SHOP = [
    "environment set staging",
    *(f"flag create {key}" for key in [*BOOLEAN_FLAGS, "onboarding-tour"]),
    "flag on wishlist",
    "flag on promo-banner",
    "flag on express-checkout --share 25%",
    """flag on bulk-export --for 'plan in ["enterprise", "pro"]'""",
    "flag on video-player",
    "trip video-player --reason errors",
    "flag set max-retries --type number --variant usual=3 --default usual",
    "segment set beta-testers",
    "metric set purchase --kind proportion --direction higher",
    "experiment run onboarding-tour --name tour-test --metric purchase",
]
COMPARED_FIELDS = ["flag", "percent", "audience", "only", "value", "start", "environment", "more", "lasts_hours"]


def read(path: Path) -> list[Any]:
    return [json.loads(line) for line in path.read_text(encoding="utf-8").splitlines()]


def open_shop(node: Node) -> None:
    for line in SHOP:
        node.read(line)


def ask(node: Node, text: str) -> Any:
    """Runs the real command, which exits with 2 when it asks back."""
    ended = node.attempt(f"-o json --request-timeout 30m ask --plan-only {shlex.quote(text)}")
    assert ended.returncode in (0, 2), ended.stderr
    return json.loads(ended.stdout)


def planned_fields(response: Any) -> dict[str, Any]:
    """What a plan does, in the form of a label's `fields`."""
    intent = json.loads(response["intent"]) | {"environment": response["plan"].get("environment")}
    if intent.get("start"):
        intent["start"] = datetime.fromtimestamp(intent["start"], UTC).strftime("%A %H:%M")
    for condition in intent.get("audience", []):
        condition["values"].sort()
    if intent.get("percent") == 100:
        del intent["percent"]
    return {name: intent[name] for name in COMPARED_FIELDS if intent.get(name)}


def judge(sentence: Any, response: Any) -> str:
    """Returns "right", "wrong change", or "missed" for any other response that the label does not allow."""
    if response["kind"] == "PLAN":
        action = json.loads(response["intent"] or "{}").get("action")
        is_right = action in sentence.get("actions", []) and planned_fields(response) == sentence["fields"]
        return "right" if is_right else "wrong change"

    has_facts = all(part in response["text"] for part in sentence.get("contains", []))
    return "right" if response["kind"] == sentence["kind"] and has_facts else "missed"


def completion(reply: str) -> tuple[int, str]:
    return 200, json.dumps({"choices": [{"message": {"role": "assistant", "content": reply}}]})
