"""Times `memory similar` over 10,000 experiments with and without the built-in model, and measures its memory.

It needs Linux.

FEATUREOPS_BIN=target/release/featureops PYTHONPATH=tests python3 -m ask.benchmark_search FOLDER
"""

import argparse
import itertools
import os
import re
import statistics
import tempfile
import time
from pathlib import Path
from typing import Any

from ask.calls import PARENT, answer_to, serve
from harness import Node, wait_for

VERBS = ["shorten", "hide", "enlarge", "move", "recolor", "prefill", "animate", "reorder", "rename", "simplify"]
PARTS = ["form", "banner", "button", "menu", "price", "photo", "review", "badge", "filter", "footer"]
PAGES = ["checkout", "cart", "search", "signup", "pricing", "home", "account", "product", "help", "billing"]
USERS = ["guests", "members", "students", "teams", "sellers", "phones", "tablets", "trials", "admins", "visitors"]
QUERIES = 100


def search(node: Node, query: str) -> Any:
    reply = answer_to(node, "MemoryService/FindSimilarExperiments", parent=PARENT, query=query, metric="conversion")
    assert "code" not in reply, reply
    return reply


def resident_mb() -> float:
    """Of the node, which is this process's only child."""
    [child] = Path(f"/proc/self/task/{os.getpid()}/children").read_text().split()
    return int(re.findall(r"VmRSS:\s+(\d+)", Path(f"/proc/{child}/status").read_text())[0]) / 1024


def measure(*settings: str) -> tuple[float, float]:
    """The median time of a new query in ms, and the node's memory."""
    with serve(*settings) as node, tempfile.NamedTemporaryFile("w", suffix=".csv") as sheet:
        sheet.write("experiment,description,metric,effect,se\n")
        for number, (verb, part, page, users) in enumerate(itertools.product(VERBS, PARTS, PAGES, USERS)):
            sheet.write(
                f"e{number},{verb} the {part} of the {page} page for {users},"
                f"conversion,{number % 7 / 100 - 0.03},0.02\n"
            )
        sheet.flush()
        node.read(f"memory import {sheet.name} --source past")
        wait_for("the embeddings", lambda: "being embedded" not in str(search(node, "a shorter form")), seconds=3_600)
        times = []
        for number in range(QUERIES):
            start = time.monotonic()
            reply = search(node, f"ask for {number} fewer details before payment")
            times.append(1e3 * (time.monotonic() - start))
            assert reply["searched"] == 10_000 and reply.get("usedEmbeddings", False) == bool(settings), reply
        return statistics.median(times), resident_mb()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("model", help="folder of the built-in embedding model")
    model = parser.parse_args().model
    (plain_ms, plain_mb), (ms, mb) = measure(), measure(f"llm.embedding_model=folder:{model}")
    print(f"query: {ms:.0f} ms, {ms / plain_ms:.1f} times keywords alone (target: at most 100 ms)")
    print(f"model and vectors: {mb - plain_mb:.0f} MB (target: at most 200 MB)")


if __name__ == "__main__":
    main()
