"""Runs `featureops bandit` on generated files."""

import json
import random
import subprocess
import tempfile
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

from harness import Client

EVALUATE = "evaluate - --action variant --reward click --propensity p"


def attempt(line: str, rows: list[str]) -> subprocess.CompletedProcess[str]:
    return Client().attempt(f"bandit {line} -o json", stdin="\n".join([*rows, ""]))


def result(line: str, rows: list[str]) -> Any:
    with tempfile.TemporaryDirectory() as folder:
        ended = attempt(f"{line} --plot {folder}", rows)
        assert ended.returncode == 0, ended.stderr
        (plot,) = Path(folder).iterdir()
        assert ElementTree.parse(plot).getroot().tag.endswith("svg")
    return json.loads(ended.stdout)


def main() -> None:
    simulate = "simulate --arms .1,.3 --horizon 2000 --seeds 4"
    assert result(simulate, [])["regret"]["mean"] < 30
    assert 180 < result(f"{simulate} --policy fixed --drift swap@1000", [])["regret"]["mean"] < 220

    rng = random.Random(1)
    log = ["device,variant,click,p"]
    for device in rng.choices(["t", "y"], k=2_000):
        share = 0.8 if device == "t" else 0.3
        on = rng.random() < share
        log.append(f"{device},{'ab'[on]},{int(on == (device == 't'))},{share if on else 1 - share:.1f}")
    for policy in ("linucb", "tree"):
        assert result(f"contextual - --label variant --features device --policy {policy}", log)["reward"]["mean"] > 0.7

    found = result(f"{EVALUATE} --features device", [*log, "t,a,NaN,0.2"])
    assert found["rows"] == 2_000 and found["logged_reward"] > 0.7
    assert all(abs(found[method]["value"] - 0.5) < 0.04 for method in ("ips", "snips", "doubly_robust"))
    assert found["alternatives"][0]["target"] == "learned linucb"

    for line, rows, reason in [
        (EVALUATE, log[:50], "effective sample size"),
        (EVALUATE, [*log, "t,a,1,0"], "above 0"),
        (f"{EVALUATE} --features click", log, "cannot be a feature"),
        ("contextual - --label varient", log, "did you mean 'variant'"),
        ("simulate --arms 4,5", [], "between 0 and 1"),
    ]:
        ended = attempt(line, rows)
        assert ended.returncode != 0 and reason in ended.stderr, ended.stderr


if __name__ == "__main__":
    main()
