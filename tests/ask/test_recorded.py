"""Replays what two models replied to the labelled sentences, and checks the schema against the providers' limits.

`.ci/long llama` asks the small model itself, with the sentences of `held_out.jsonl`.
"""

import json
import unittest
from collections import Counter

from ask import sentences
from ask.calls import PARENT, answer_to, http_server, serve

FLAGS = 9_999
KEYWORDS = {"$defs", "type", "properties", "required", "additionalProperties", "items", "minItems", "enum", "anyOf"}


class Recorded(unittest.TestCase):
    def setUp(self):
        self.replies = []
        self.requests = []
        url = self.enterContext(http_server(self.respond))
        self.node = self.enterContext(serve(f"llm.endpoint={url}", "llm.model=test"))

    def respond(self, _path, body):
        self.requests.append(json.loads(body))
        return sentences.completion(self.replies.pop(0) if len(self.replies) > 1 else self.replies[0])

    def verdicts(self, labelled, name):
        recording = json.loads((sentences.FOLDER / name).read_text(encoding="utf-8"))
        verdicts = Counter()
        for sentence in sentences.read(sentences.FOLDER / labelled):
            self.replies = list(recording[sentence["text"]])
            response = answer_to(self.node, "AskService/Ask", parent=PARENT, text=sentence["text"])
            verdicts[sentences.judge(sentence, response)] += 1
        return verdicts

    def test_recorded_replies_are_right_and_plan_no_wrong_change(self):
        sentences.open_shop(self.node)
        for labelled, name, least in [
            ("held_out.jsonl", "held_out_replies.json", 26),
            ("sentences.jsonl", "replies_of_smollm3.json", 22),
            ("sentences.jsonl", "replies_of_a_capable_model.json", 28),
        ]:
            verdicts = self.verdicts(labelled, name)
            self.assertGreaterEqual(verdicts["right"], least, (name, verdicts))
            self.assertEqual((verdicts.total(), verdicts["wrong change"]), (30, 0), name)

        # A server can cache everything before the request.
        first_calls = [request for request in self.requests if '"lookups"' not in request["messages"][-1]["content"]]
        starts = {json.dumps(request["messages"][:-1]) for request in first_calls}
        self.assertEqual(len(starts), 1)

    def test_the_schema_stays_within_the_limits_of_each_provider(self):
        key = "a-flag-with-a-long-key-" + "x" * 90
        flags = [
            {"name": f"{PARENT}/flags/{key}-{number}", "type": "VALUE_TYPE_BOOLEAN", "variants": {"off": False}}
            for number in range(FLAGS)
        ]
        for start in range(0, FLAGS, 2_500):
            self.node.write("EnvironmentService/ImportFlags", parent=PARENT, flags=flags[start : start + 2_500])
        self.node.read("flag create zebra-stripes")

        self.replies = [json.dumps({"english": "", "reply": {"action": "kill", "flags": ["zebra-stripes"]}})]
        self.assertEqual(
            answer_to(self.node, "AskService/Ask", parent=PARENT, text="würg zebra stripes ab")["kind"], "PLAN"
        )

        request = self.requests[0]
        schema = request["response_format"]["json_schema"]["schema"]
        self.assertIn("zebra-stripes", request["messages"][0]["content"])

        # A provider compiles each new schema, so a request about another flag must send the same one.
        self.replies = [json.dumps({"english": "", "reply": {"action": "kill", "flags": [f"{key}-77"]}})]
        answer_to(self.node, "AskService/Ask", parent=PARENT, text=f"würg {key}-77 ab")
        self.assertEqual(self.requests[-1]["response_format"]["json_schema"]["schema"], schema)
        self.assertNotEqual(self.requests[-1]["messages"][0], request["messages"][0])

        # Each use of a definition counts, which is the stricter reading of the limits.
        parts = list(expanded(schema, schema["$defs"]))
        objects = [part for part, _ in parts if "properties" in part]
        values = [value for part, _ in parts for value in part.get("enum", [])]
        names = [name for part in objects for name in part["properties"]]

        # OpenAI
        self.assertEqual(schema["type"], "object")
        self.assertTrue(all(sorted(part["required"]) == sorted(part["properties"]) for part in objects))
        self.assertTrue(all(part["additionalProperties"] is False for part in objects))
        self.assertLessEqual(max(depth for _, depth in parts), 10)
        self.assertLessEqual(len(names), 5_000)
        self.assertLessEqual(len(values), 1_000)
        self.assertLessEqual(max(len(part.get("enum", [])) for part, _ in parts), 250)
        self.assertLessEqual(len("".join(names + values)), 120_000)

        # Anthropic
        self.assertLessEqual({keyword for part, _ in parts for keyword in part}, KEYWORDS)
        self.assertLessEqual(max(part.get("minItems", 0) for part, _ in parts), 1)
        self.assertLessEqual(sum("anyOf" in part or isinstance(part.get("type"), list) for part, _ in parts), 16)

        # Ollama's older releases cut a grammar at 32 KiB, and allow four bytes for each byte of a schema in newer ones.
        self.assertLessEqual(len(json.dumps(schema, separators=(",", ":"))), 16 << 10)
        self.assertLessEqual(sum(len(message["content"].encode()) for message in request["messages"]), 11_000)


def expanded(schema, definitions, depth=0):
    """Yields every part of a schema with its depth, and a definition wherever it is used."""
    if "$ref" in schema:
        schema = definitions[schema["$ref"].removeprefix("#/$defs/")]
    yield schema, depth

    for part in schema.get("anyOf", []):
        yield from expanded(part, definitions, depth)
    for part in [*schema.get("properties", {}).values(), *filter(None, [schema.get("items")])]:
        yield from expanded(part, definitions, depth + 1)
