"""Checks that `memory similar` finds at least 90% of experiments by a paraphrase. The pairs are model-labelled.

PYTHONPATH=tests/e2e python3 tests/ask/paraphrases.py FOLDER
"""

import argparse
import csv
import tempfile
from pathlib import Path

from node import PARENT, serve, wait_for

TOP = 3


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("model", help="folder of the built-in embedding model")
    setting = f"llm.embedding_model=folder:{parser.parse_args().model}"
    with Path(__file__).with_suffix(".csv").open(encoding="utf-8", newline="") as file:
        pairs = list(csv.DictReader(file))
    with serve(setting) as node, tempfile.NamedTemporaryFile("w", suffix=".csv", newline="") as sheet:
        rows = [[f"e{number}", pair["description"], "conversion", 0.01, 0.02] for number, pair in enumerate(pairs)]
        csv.writer(sheet).writerows([["experiment", "description", "metric", "effect", "se"], *rows])
        sheet.flush()
        node.run(f"memory import {sheet.name} --source past")

        def search(query: str) -> str:
            return str(node.call("MemoryService/FindSimilarExperiments", parent=PARENT, query=query, limit=TOP))

        wait_for("the embeddings", lambda: "being embedded" not in search("checkout"), seconds=600)
        missed = [pair["paraphrase"] for pair in pairs if pair["description"] not in search(pair["paraphrase"])]
    print(f"{len(pairs) - len(missed)} of {len(pairs)} in the top {TOP}; missed: {missed}")
    assert len(missed) <= len(pairs) / 10


if __name__ == "__main__":
    main()
