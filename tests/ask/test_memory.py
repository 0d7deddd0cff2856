"""Memory tells a change from its reverse, names the metric of its evidence, and keeps its embeddings."""

import csv
import json
import tempfile
import unittest
from pathlib import Path
from typing import Any

from ask.calls import PARENT, answer_to, http_server, serve
from harness import Node

# Model-labelled.
with Path(__file__).with_name("reversed.csv").open(encoding="utf-8", newline="") as file:
    PAIRS = list(csv.DictReader(file))


def import_wins(node: Node) -> None:
    with tempfile.NamedTemporaryFile("w", suffix=".csv", newline="") as sheet:
        rows = [[f"e{at}", pair["description"], "purchase", 0.05 + at / 100, 0.02] for at, pair in enumerate(PAIRS)]
        csv.writer(sheet).writerows([["experiment", "description", "metric", "effect", "se"], *rows])
        sheet.flush()
        node.read(f"memory import {sheet.name} --source past")


def similar(node: Node, query: str) -> Any:
    return answer_to(node, "MemoryService/FindSimilarExperiments", parent=PARENT, query=query)


class Memory(unittest.TestCase):
    def test_a_reversed_change_is_shown_and_not_forecast(self) -> None:
        node = self.enterContext(serve())
        import_wins(node)
        for pair in PAIRS:
            self.assertEqual(similar(node, pair["description"].upper())["forecast"]["basis"], "similar", pair)
            found = similar(node, pair["reverse"])
            self.assertIn(pair["description"], str(found["matches"]))
            self.assertNotIn("forecast", found, pair)
            self.assertIn("its reverse", str(found["notes"]))

    def test_evidence_is_on_the_goals_metric_and_an_amount_gets_a_mean(self) -> None:
        node = self.enterContext(serve())
        node.read("metric set purchase --kind proportion")
        import_wins(node)

        def design(goal: str) -> Any:
            return answer_to(node, "MemoryService/DesignExperiment", parent=PARENT, goal=goal)

        self.assertIn("won on purchase", design("more purchases")["hypotheses"][0]["evidence"])
        for hypothesis in design("cut payment timeouts")["hypotheses"]:
            self.assertNotRegex(str(hypothesis), "won|probabilityOfSuccess")
        self.assertEqual(design("raise the value of each purchase")["newMetric"]["kind"], "MEAN")

    def test_a_restart_embeds_only_the_query(self) -> None:
        embedded: list[str] = []

        def respond(_path: str, body: str) -> tuple[int, str]:
            texts = json.loads(body)["input"]
            texts = [texts] if isinstance(texts, str) else texts
            embedded.extend(texts)
            data = [{"object": "embedding", "index": at, "embedding": [1, len(own)]} for at, own in enumerate(texts)]
            usage = {"prompt_tokens": 1, "total_tokens": 1}
            return 200, json.dumps({"object": "list", "model": "m", "data": data, "usage": usage})

        url, folder = self.enterContext(http_server(respond)), self.enterContext(tempfile.TemporaryDirectory())

        def count(model: str) -> int:
            with serve(f"llm.endpoint={url}", f"llm.embedding_model={model}", data=folder) as node:
                import_wins(node)
                embedded.clear()
                self.assertTrue(node.read("memory search photos")["usedEmbeddings"])
                return len(embedded)

        self.assertEqual([count("first"), count("first"), count("second")], [31, 1, 31])
        stored = Path(folder, "embeddings")
        stored.write_bytes(stored.read_bytes()[:-3])
        self.assertEqual([count("second"), count("second")], [2, 1])
