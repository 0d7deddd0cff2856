"""Imports the first 70% of past tests by date, and scores `memory similar` on the rest.

It scores the chance of a significant win that the command gives each test.

FEATUREOPS_BIN=target/release/featureops PYTHONPATH=tests python3 -m ask.benchmark_forecast FILE [--model FOLDER]
"""

import argparse
import csv
import statistics
import tempfile
from collections import Counter
from typing import Any

from ask.calls import PARENT, answer_to, serve
from harness import Node, wait_for


def forecast(node: Node, row: dict[str, str], with_control: bool = True) -> Any:
    query = f"{row['control_value']} -> {row['value']}" if with_control else row["value"]
    return answer_to(
        node, "MemoryService/FindSimilarExperiments", parent=PARENT, query=query, metric=row["metric"], limit=1
    )


def report(rows: list[dict[str, str]], forecasts: list[Any]) -> str:
    wins: list[float] = []
    others: list[float] = []
    for row, own in zip(rows, forecasts, strict=True):
        (wins if float(row["effect"]) > 1.96 * float(row["se"]) else others).append(own["probabilityOfSuccess"])
    auc = statistics.fmean((win > other) + (win == other) / 2 for win in wins for other in others)
    bases = dict(Counter(own["basis"] for own in forecasts))
    return f"AUC {auc:.3f} from {bases} on {len(rows)} results with {len(wins)} wins"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", help="CSV with experiment, date, metric, variant, control_value, value, effect and se")
    parser.add_argument("--model", help="folder of the built-in embedding model")
    arguments = parser.parse_args()
    with open(arguments.file, encoding="utf-8", newline="") as file:
        rows = sorted(csv.DictReader(file), key=lambda row: row["date"])
    cut = rows[len(rows) * 7 // 10]["date"]
    past, future = [row for row in rows if row["date"] < cut], [row for row in rows if row["date"] >= cut]
    settings = [f"llm.embedding_model=folder:{arguments.model}"] if arguments.model else []
    with (
        serve(*settings) as node,
        tempfile.NamedTemporaryFile("w", encoding="utf-8", suffix=".csv", newline="") as sheet,
    ):
        writer = csv.DictWriter(sheet, list(rows[0]))
        writer.writeheader()
        writer.writerows(past)
        sheet.flush()
        node.read(f"memory import {sheet.name} --source past")
        if arguments.model:
            wait_for("the embeddings", lambda: "being embedded" not in str(forecast(node, past[0])), seconds=3_600)
        for name, with_control in [("with the control's text", True), ("without it", False)]:
            forecasts = [forecast(node, row, with_control)["forecast"] for row in future]
            print(f"{name}: {report(future, forecasts)}, after {len(past)}")


if __name__ == "__main__":
    main()
