"""Turns on search by meaning in a cluster, and checks each node's searches and forecasts. The pairs are model-labelled.

PYTHONPATH=tests python3 -m ask.paraphrases
"""

import csv
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from ask.calls import PARENT, REQUEST_SECONDS, answer_to
from harness import Cluster, Node, wait_for

TOP = 3


def read_pairs(name: str) -> list[dict[str, str]]:
    with Path(__file__).with_name(name).open(encoding="utf-8", newline="") as file:
        return list(csv.DictReader(file))


def similar(node: Node, query: str) -> Any:
    return answer_to(node, "MemoryService/FindSimilarExperiments", parent=PARENT, query=query, limit=TOP)


def evidence(found: Any) -> list[str]:
    return list(found.get("forecast", {}).get("evidence", []))


def import_pairs(node: Node, pairs: list[dict[str, str]]) -> None:
    with tempfile.NamedTemporaryFile("w", suffix=".csv", newline="") as sheet:
        rows = [[f"e{at}", pair["description"], "conversion", 0.1 - at / 150, 0.02] for at, pair in enumerate(pairs)]
        csv.writer(sheet).writerows([["experiment", "description", "metric", "effect", "se"], *rows])
        sheet.flush()
        node.read(f"memory import {sheet.name} --source past")


def wait_for_embeddings(node: Node) -> None:
    def is_ready() -> bool:
        found = similar(node, "checkout")
        return found.get("usedEmbeddings", False) and "being embedded" not in str(found)

    wait_for("the embeddings", is_ready, seconds=600)


def check_paraphrases(node: Node, pairs: list[dict[str, str]]) -> None:
    found = {f"e{at}": similar(node, pair["paraphrase"]) for at, pair in enumerate(pairs)}
    in_top = sum(key in [match["entry"]["id"] for match in each["matches"]] for key, each in found.items())
    moved = sum(evidence(each)[:1] == [key] for key, each in found.items())
    misled = sum(evidence(each)[:1] not in ([], [key]) for key, each in found.items())

    print(f"{in_top} of {len(pairs)} in the top {TOP}; their own test led {moved} forecasts, and another test {misled}")
    assert in_top >= 0.9 * len(pairs) and moved > 3 * misled


def check_reversals(node: Node, pairs: list[dict[str, str]]) -> None:
    taken_for_repeats = [pair for at, pair in enumerate(pairs) if f"e{at}" in evidence(similar(node, pair["reverse"]))]
    print(f"{len(taken_for_repeats)} of {len(pairs)} reversed changes were taken for repeats")
    assert not taken_for_repeats, taken_for_repeats


def check_headlines(node: Node) -> None:
    def chance_better(old: str, new: str) -> float:
        found = node.read(f"memory similar --headline '{old} -> {new}'")
        assert found["forecast"]["basis"] == "headlines" and "Upworthy" in str(found["notes"]), found
        return float(found["forecast"]["probabilityBetter"])

    plain, teasing = "Our coffee range", "She Tried This Coffee. Here Is What Happened."
    chances = [chance_better(plain, teasing), chance_better(teasing, plain)]
    print(f"A teasing headline is {chances[0]:.0%} likely to beat a plain one, and the reverse {chances[1]:.0%}")
    assert chances[0] != chances[1]


def main() -> None:
    with ExitStack() as stack:
        cluster = Cluster(stack, size=0)
        cluster.request_seconds = REQUEST_SECONDS
        first, *others = [cluster.add() for _ in range(3)]

        paraphrases = read_pairs("paraphrases.csv")
        import_pairs(first, paraphrases)
        assert first.read("memory search-by-meaning on")["state"] == "READY"
        for node in [first, *others]:
            wait_for_embeddings(node)
        check_paraphrases(others[-1], paraphrases)
        check_headlines(first)

        reversals = read_pairs("reversed.csv")
        import_pairs(first, reversals)
        wait_for_embeddings(first)
        check_reversals(first, reversals)


if __name__ == "__main__":
    main()
