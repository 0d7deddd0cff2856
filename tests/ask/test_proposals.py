"""What a person has read is what gets saved, although the model answers differently each time."""

import itertools
import json
import re
import shlex
import unittest
from contextlib import ExitStack

from ask.calls import PARENT, answer_to, ask, http_server, serve

ANIMALS = ["otters", "herons", "foxes", "badgers", "wolves", "owls", "seals", "hares", "storks", "moles", "geese"]
GOAL = "design goal 'more signups'"
TEXTS = "variation generate greeting --current 'Made for everyone' --count 3"


class Proposals(unittest.TestCase):
    def setUp(self):
        self.animals = itertools.cycle(ANIMALS)
        self.prompts = []
        self.failure = None
        self.endpoint = self.enterContext(ExitStack())
        url = self.endpoint.enter_context(http_server(self.respond))
        self.node = self.enterContext(serve(f"llm.endpoint={url}", "llm.model=test"))
        self.node.run("metric set signup --kind proportion")

    def respond(self, _path, body):
        self.prompts.append(json.loads(body)["messages"][-1]["content"])
        animals = [next(self.animals) for _ in range(3)]
        reply = {
            "ideas": [f"Showing drawings of {animal}" for animal in animals],
            "variations": [f"Made for {animal}" for animal in animals],
        }
        message = {"role": "assistant", "content": json.dumps(reply)}
        return self.failure or (200, json.dumps({"model": "test", "choices": [{"message": message}]}))

    def texts(self):
        return set(self.node.read("flag get greeting")["variants"].values())

    def test_a_number_means_the_idea_that_was_listed(self):
        listed = [idea["hypothesis"] for idea in self.node.read(GOAL)["hypotheses"]]
        for number in (3, 1, 1):
            self.assertEqual(self.node.read(f"{GOAL} --create {number}")["hypothesis"], listed[number - 1])

        sized = self.node.read(f"{GOAL} --baseline 5% --start 2")
        self.assertIn("herons", sized["hypothesis"])
        self.assertGreater(int(sized["plannedUnits"]), 0)
        self.assertEqual(len(self.prompts), 1)

    def test_a_colleagues_list_replaces_nobodys_and_can_be_named(self):
        self.node.create_token("admin", "--role admin")
        self.node.user = "admin"
        self.node.create_token("kim", "--role edit")
        mine = self.node.read(GOAL)
        self.node.read(GOAL, "kim")

        self.assertIn("otters", self.node.read(f"{GOAL} --create 1")["hypothesis"])
        self.assertIn("badgers", self.node.read(f"{GOAL} --create 1", "kim")["hypothesis"])
        named = self.node.read(f"{GOAL} --create 2 --proposal {mine['proposal']}", "kim")
        self.assertIn("herons", named["hypothesis"])

    def test_a_restart_refuses_a_named_list_and_an_unread_one(self):
        option = re.search(r"--proposal\s+\w+", self.node.run(GOAL)).group()
        self.node.stop()
        self.node.start()

        self.assertIn("list the proposals again", " ".join(self.node.refused(f"{GOAL} --create 1 {option}").split()))
        self.assertEqual(len(self.prompts), 1)
        self.assertIn("has just written", self.node.refused(f"{GOAL} --create 1"))

    def test_apply_saves_the_listed_texts_and_keeps_an_edit_in_between(self):
        self.node.run("flag set greeting --type string --variant 'all=Made for everyone' --default all --safe all")
        listed = {variation["value"] for variation in self.node.read(TEXTS)["variations"]}
        self.node.run("flag set greeting --update --description Edited")

        self.assertIn("other options", " ".join(self.node.refused(f"{TEXTS} --ban otters --apply").split()))
        for _ in range(2):
            self.assertNotIn("warning", self.node.attempt(f"{TEXTS} --apply").stderr)
            self.assertEqual(self.texts(), listed | {"Made for everyone"})
        self.assertEqual(self.node.read("flag get greeting")["description"], "Edited")
        self.assertEqual(len(self.prompts), 1)

    def test_what_ask_lists_is_what_its_command_saves(self):
        ideas = "\n".join(ask(self.node, "How can we increase signups?")["hints"])
        command = re.search(r"featureops (design goal .*)", ideas).group(1)
        self.assertIn("herons", self.node.read(command.replace("NUMBER", "2"))["hypothesis"])

        answer = ask(self.node, 'Write 3 variations of the greeting "Made for everyone"')
        texts, hints = answer["text"], "\n".join(answer["hints"])
        asked = len(self.prompts)
        saved = self.node.read(shlex.join(shlex.split(re.search(r"featureops (variation .*)", hints).group(1))))
        self.assertTrue(saved["reused"])
        for variation in saved["variations"]:
            self.assertIn(variation["value"], texts)
        self.assertEqual(len(self.prompts), asked)

    def test_a_prompt_names_a_past_test_that_has_no_hypothesis(self):
        past = {"id": "Short signup form", "effects": [{"lift": 0.1, "standardError": 0.02}]}
        answer_to(self.node, "MemoryService/ImportMemory", name=f"{PARENT}/memory-imports/old", entries=[past])
        self.node.run(GOAL)
        self.assertEqual(json.loads(self.prompts[0])["past_tests"][0]["change"], "Short signup form")

    def test_doctor_finds_an_unknown_model_and_a_dead_endpoint_without_a_prompt(self):
        def check():
            checks = json.loads(self.node.attempt("-o json doctor").stdout)["checks"]
            return next(check for check in checks if check["name"] == "language model")

        self.assertTrue(check()["ok"])
        self.assertEqual(self.prompts, [])

        self.failure = (404, json.dumps([{"error": {"message": "no model of that name"}}]))
        self.assertIn("HTTP 404: no model of that name", str(self.node.read(GOAL)["notes"]))
        self.assertIn("HTTP 404", check()["detail"])

        self.failure = None
        self.node.read(GOAL)
        self.assertTrue(check()["ok"])
        self.endpoint.close()
        self.assertIn("cannot reach", check()["detail"])
