"""`featureops ask` against a scripted model endpoint. llama_server.py uses a real one."""

import json
import time
import unittest
from contextlib import ExitStack
from typing import Any

from ask.calls import answer_to, ask, http_server, list_flags, serve, signed_in, with_token
from harness import Client, Node

REQUEST = "bestow dark mode on 10% of users"
INTENT: dict[str, Any] = {
    "action": "enable",
    "flag": "dark-mode",
    "percent": 10,
    "hours": None,
    "audience": [],
    "query": "",
}
API_KEY = "key-for-this-test"


def completion(**changes: Any) -> tuple[int, str]:
    """A reply that is valid in both OpenAI's and Anthropic's protocol."""
    text = json.dumps(INTENT | changes)
    choices = [{"message": {"role": "assistant", "content": text}, "finish_reason": "stop"}]
    return 200, json.dumps(
        {"model": "test", "choices": choices, "content": [{"type": "text", "text": text}], "usage": {}}
    )


def variations(*values: Any, finish_reason: str = "stop") -> tuple[int, str]:
    message = {"role": "assistant", "content": json.dumps({"variations": values}) if values else ""}
    return 200, json.dumps({"model": "test", "choices": [{"message": message, "finish_reason": finish_reason}]})


class Models(unittest.TestCase):
    def setUp(self) -> None:
        self.replies: list[tuple[int, str]] = []
        self.requests: list[tuple[str, str]] = []
        self.endpoint = self.enterContext(ExitStack())
        self.url = self.endpoint.enter_context(http_server(self.respond))

    def respond(self, path: str, body: str) -> tuple[int, str]:
        self.requests.append((path, body))
        if not self.replies:
            time.sleep(10)
            return completion()
        return self.replies.pop(0)

    def start(self, *settings: str) -> Node:
        node = self.enterContext(
            serve(f"llm.endpoint={self.url}", "llm.model=test", f"llm.api_key={API_KEY}", *settings)
        )
        ask(node, "create a flag called dark-mode")
        return node

    def test_each_provider_gets_the_schema_and_is_retried(self) -> None:
        for provider, path in [
            ("openai", "chat/completions"),
            ("ollama", "chat/completions"),
            ("anthropic", "messages"),
        ]:
            node = self.start(f"llm.provider={provider}")
            self.replies = [(503, "{}"), completion(), completion()]
            self.assertEqual(ask(node, REQUEST, code=4)["source"], "model")
            self.assertEqual(self.requests[-1][0], f"/v1/{path}")
            self.assertIn("json_schema", self.requests[-1][1])
            self.assertEqual(list_flags(node)[0]["rules"], [])
            ask(node, REQUEST, "--yes --trust-model")
            self.assertEqual(list_flags(node)[0]["rules"][0]["split"]["variants"][0]["weightBasisPoints"], 1000)

    def test_the_plan_that_was_read_is_the_one_that_is_applied(self) -> None:
        node = self.start()

        def share() -> Any:
            return list_flags(node)[0]["rules"][0]["split"]["variants"][0]["weightBasisPoints"]

        sentence = "bestow dark mode on 10% of users, or was it 20%"
        self.replies = [completion(), completion(percent=20), completion(percent=20)]
        ask(node, sentence, "--plan-only")
        self.assertTrue(ask(node, sentence, "--yes --trust-model --as-read")["reused"])
        self.assertEqual((share(), len(self.requests)), (1000, 1))

        # An applied plan is forgotten.
        self.assertIn("--plan-only", node.refused(f"ask '{sentence}' --yes --trust-model --as-read"))
        self.assertEqual((share(), len(self.requests)), (1000, 2))
        unread = node.attempt(f"ask '{sentence}' --yes --trust-model")
        self.assertIn("has just written this plan", unread.stderr)
        self.assertEqual((share(), len(self.requests)), (2000, 3))

    def test_a_failing_model_changes_nothing_and_sees_no_secret(self) -> None:
        node = self.start("llm.timeout_seconds=3")
        before = list_flags(node)

        def note() -> str:
            return str(ask(node, f"{REQUEST} {API_KEY} password=letmein", "--yes --trust-model", code=2)["notes"])

        for reply, expected in [
            ((200, "<html>"), "unusable"),
            ((401, API_KEY), "HTTP 401"),
            (completion(query="x" * 100_000), "larger than"),
            (completion(approved=True), "schema"),
            (completion(percent=120), "not a possible share"),
            (completion(flag="payments"), "no such flag"),
            (completion(action="archive"), "rejected"),
        ]:
            self.replies = [reply, reply]
            self.assertIn(expected, note())
        self.replies = []
        self.assertIn("did not answer", note())
        self.endpoint.close()
        self.assertIn("cannot reach", note())
        self.assertEqual(list_flags(node), before)
        self.assertNotRegex(str(self.requests), f"{API_KEY}|letmein")
        self.assertEqual(ask(node, "enable dark mode")["source"], "parser")

    def test_a_failure_names_the_providers_reason_or_the_token_limit(self) -> None:
        node = self.start()
        self.replies = [(503, json.dumps({"error": {"message": "the model is loading"}}))] * 3
        self.assertIn("HTTP 503: the model is loading", str(ask(node, REQUEST, code=2)["notes"]))
        self.replies = [variations(finish_reason="length")]
        self.assertIn("ran out of tokens", str(ask(node, REQUEST, code=2)["notes"]))
        refusal = {"message": {"role": "assistant", "content": None, "refusal": "No."}, "finish_reason": "stop"}
        self.replies = [(200, json.dumps({"model": "test", "choices": [refusal]}))]
        self.assertIn("the model refused", str(ask(node, REQUEST, code=2)["notes"]))

    def test_a_model_sees_the_rules_and_says_what_only_operations_can(self) -> None:
        node = self.start()
        node.read("""flag off dark-mode --for 'country = "BR"'""")
        share = {"conditions": "seats >= 50", "basis_points": "30%", "attribute": "company"}
        edit = {"operation": "edit_flag", "arguments": json.dumps({"name": "dark-mode", "turn_on": share})}
        self.replies = [
            completion(action="describe", key="start_rollout"),
            completion(action="operations", percent=None, operations=[edit]),
        ]
        ask(node, "dark-mode für 30% der großen Firmen", "--yes --trust-model")
        prompt = json.loads(json.loads(self.requests[-1][1])["messages"][-1]["content"])
        self.assertIn('"BR"', " ".join(prompt["flag_setups"]["dark-mode"]))
        self.assertIn("by_time", prompt["lookups"][0])
        excluded, added = list_flags(node)[0]["rules"]
        self.assertEqual((excluded["variant"], added["split"]["attribute"]), ("off", "company"))

    def test_a_reply_is_used_whole_or_not_at_all(self) -> None:
        node = self.start()
        node.read("metric set signup --kind proportion")
        ask(node, "enable dark-mode for free users")
        ask(node, "enable dark-mode for pro users")
        before, pro = list_flags(node), [{"attribute": "plan", "operator": "in", "values": ["pro"]}]
        wrong = {"operation": "archive_flag", "arguments": '{"name": "dark-mode", "force": true}'}
        right = {"operation": "edit_flag", "arguments": '{"name": "dark-mode", "turn_off": {}}'}
        for reply, named in [
            (completion(action="create_experiment", percent=None, value="signup", audience=pro), "audience"),
            (completion(action="operations", percent=None, operations=[right, wrong]), "force"),
            (completion(value="neon"), "variant"),
        ]:
            self.replies = [reply, reply]
            self.assertIn(named, ask(node, REQUEST, "--yes --trust-model", code=2)["notes"][0])
        self.assertEqual(list_flags(node), before)
        self.replies = [completion(percent=None, audience=pro, only=True)]
        ask(node, "dark-mode réservé aux clients pro", "--yes --trust-model")
        self.assertEqual([rule["conditions"][0]["values"] for rule in list_flags(node)[0]["rules"]], [["pro"]])

    def prompt(self) -> Any:
        return json.loads(json.loads(self.requests[-1][1])["messages"][-1]["content"])

    def test_a_model_is_told_its_error_and_may_name_an_environment_or_ask_back(self) -> None:
        node = self.start()
        node.read("--environment qa flag create dark-mode --here")
        nordics = [{"attribute": "country", "operator": "in", "values": ["SE", "NO"]}]
        self.replies = [completion(audience=nordics), completion(audience=nordics, environment="qa")]
        plan = ask(node, "qa first: bestow dark mode on 10% of Scandinavia", "--plan-only")["plan"]
        self.assertEqual(self.prompt()["errors"], ["Its environment differs from the request."])
        self.assertEqual(plan["environment"], "qa")
        self.assertIn('["NO","SE"]', plan["diff"])
        self.replies = [completion(action="clarify", answer="Who counts as loyal?")]
        self.assertEqual(ask(node, "bestow dark mode on the loyal", code=2)["text"], "Who counts as loyal?")

    def test_a_model_uses_the_tools_of_mcp_with_the_callers_rights(self) -> None:
        node = self.start()
        node.read("flag on dark-mode --share 7.5%")
        node.read("flag create secret-deal")
        node.read("team set billing")

        def look_up(caller: Client, tool: str, answer: str = "Ja.", **arguments: Any) -> str:
            call = completion(action="tool", key=tool, arguments=json.dumps(arguments))
            self.replies = [call, *[completion(action="answer", answer=answer)] * 2]
            return str(
                answer_to(caller, "AskService/Ask", parent="environments/production", text="Wie steht es?")["text"]
            )

        for tool, arguments, expected in [
            ("find_stale_flags", {}, "HEALTHY"),
            ("list_teams", {}, "billing"),
            ("list_environments", {}, "production"),
            ("count_events", {}, "every list is empty"),
            ("assess_impact", {"flag": "secret-deal", "rules": ["age > 3 -> on"]}, "rollout start secret-deal"),
        ]:
            self.assertTrue(look_up(node, tool, "Ja.", **arguments).startswith("Ja."), self.prompt())
            self.assertIn(expected, self.prompt()["lookups"][0])
        self.assertIn("7,5 %", look_up(node, "get_flag", "7,5 % der Nutzer.", flag="dark-mode"))
        self.assertNotIn("8,5 %", look_up(node, "get_flag", "8,5 % der Nutzer.", flag="dark-mode"))

        admin = with_token(node, "root", "ADMIN")
        viewer = signed_in(admin, admin.read("token create viewer --role view --flags dark-")["secret"])
        for tool, flag, error in [
            ("get_flag", "secret-deal", "is limited to flags dark-"),
            ("assess_impact", "dark-mode", "lacks the required role"),
            ("create_flag", "dark-new", "no such tool"),
        ]:
            look_up(viewer, tool, flag=flag)
            self.assertIn(error, self.prompt()["errors"][0])

    def test_a_long_conversation_fits_the_budget_and_keeps_its_end(self) -> None:
        node = self.start()
        history = [{"request": f"turn {number}", "response": "größer " * 900} for number in range(9)]
        names = json.dumps({"names": ["create_experiment", "edit_flag"]})
        self.replies = [completion(action="tool", key="describe_operations", arguments=names), completion()]
        answer_to(node, "AskService/Ask", parent="environments/production", text=REQUEST, history=history)
        for _, body in self.requests:
            self.assertLessEqual(sum(len(part["content"].encode()) for part in json.loads(body)["messages"]), 11_000)
        self.assertEqual((self.prompt()["request"], self.prompt()["history"][-1]["request"]), (REQUEST, "turn 8"))

    def test_embeddings_need_neither_usage_nor_index(self) -> None:
        def embed(_: str, body: str) -> tuple[int, str]:
            return 200, json.dumps({"data": [{"embedding": [1, 0.5]} for _ in json.loads(body)["input"]]})

        with http_server(embed) as url, serve(f"llm.endpoint={url}", "llm.embedding_model=test") as node:
            node.read("flag create dark-mode")
            self.assertIn("Closest in meaning: dark-mode", ask(node, "find flags about zebras")["text"])

    def test_names_and_limits_reach_the_provider_and_reasoning_is_skipped(self) -> None:
        for model, limit in [("magistral-medium", "max_tokens"), ("gpt-7-high", "max_completion_tokens")]:
            node = self.start(f"llm.model={model}")
            message = {"role": "assistant", "content": f"<think>Is it {{}}?</think>\n{json.dumps(INTENT)}"}
            self.replies = [(200, json.dumps({"choices": [{"message": message}]}))]
            self.assertEqual(ask(node, REQUEST, "--plan-only")["kind"], "PLAN")
            sent = json.loads(self.requests[-1][1])
            options = set(sent) - {"model", "messages", "stream", "response_format"}
            self.assertEqual((sent["model"], options), (model, {limit}))

    def test_an_effort_reaches_each_provider_and_a_refused_schema_moves_into_the_prompt(self) -> None:
        node = self.start("llm.model=gpt-7?effort=low&max_tokens=900")
        self.replies = [completion()]
        ask(node, REQUEST, "--plan-only")
        sent = json.loads(self.requests[-1][1])
        self.assertEqual(
            (sent["model"], sent["reasoning_effort"], sent["max_completion_tokens"]), ("gpt-7", "low", 900)
        )

        node = self.start("llm.provider=anthropic", "llm.model=claude-sonnet-5-5?effort=low")
        self.replies = [(400, json.dumps({"error": {"message": "The compiled grammar is too large"}})), completion()]
        self.assertEqual(ask(node, REQUEST, "--plan-only")["kind"], "PLAN")
        refused, repeated = (json.loads(body) for _, body in self.requests[-2:])
        self.assertEqual((set(refused["output_config"]), "thinking" in refused), ({"effort", "format"}, False))
        self.assertEqual(repeated["output_config"], {"effort": "low"})
        self.assertIn('"$defs"', repeated["system"])

    def test_a_foreign_question_with_the_word_flags_is_no_search_for_its_words(self) -> None:
        node = self.start()
        reply = {"english": "Which flags are off?", "environment": "current", "reply": {"action": "question"}}
        self.replies = [(200, json.dumps({"choices": [{"message": {"content": json.dumps(reply)}}]}))]
        self.assertEqual(ask(node, "Welche Flags sind zurzeit noch ausgeschaltet?")["flags"], ["dark-mode"])

    def test_another_kind_of_change_after_a_rejection_is_a_guess(self) -> None:
        node = self.start()
        choices = [{"action": "set_owner", "flags": [], "value": ""}, {"action": "archive", "flags": ["dark-mode"]}]
        replies = [json.dumps({"english": "", "environment": "current", "reply": chosen}) for chosen in choices]
        self.replies = [(200, json.dumps({"choices": [{"message": {"content": reply}}]})) for reply in replies]
        self.assertIn("in two ways", ask(node, "kümmer dich mal um dark-mode", code=2)["text"])

    def test_an_image_may_take_longer_than_other_requests(self) -> None:
        def draw(_: str, __: str) -> tuple[int, str]:
            time.sleep(4)
            return 200, json.dumps({"data": [{"b64_json": "iVBORw0KGgo="}]})

        settings = ["llm.image_model=test", "limits.request_timeout_seconds=3"]
        with http_server(draw) as url, serve(f"llm.endpoint={url}", *settings) as node:
            found = node.read("--request-timeout 3s variation generate 'hero image' --current Hello --count 1")
            self.assertEqual(found["variations"][0]["source"], "model")

    def test_without_search_by_meaning_headlines_get_no_forecast_and_a_note(self) -> None:
        node = self.start()

        for element, has_note in [("newsletter subject line", True), ("product description", False)]:
            self.replies = [variations("Why Nobody Talks About This Coffee", "Our coffee range")]
            found = node.read(f"variation generate '{element}' --current 'Coffee for your morning' --count 2")
            self.assertEqual(["prior" in each for each in found["variations"]], [False, False])
            self.assertEqual("model for search by meaning" in str(found.get("notes")), has_note)

    def test_a_design_prompt_has_the_metrics_and_past_tests(self) -> None:
        node = self.start()
        node.read("metric set signup --kind proportion")
        past = {"id": "a", "description": "Short signup form", "effects": [{"lift": 0.1, "standardError": 0.02}]}
        answer_to(node, "MemoryService/ImportMemory", name="environments/production/memory-imports/old", entries=[past])
        self.replies = [completion(ideas=["Signing up with a passkey"])]
        self.assertIn("passkey", str(node.read("design goal 'more signups'")))
        prompt = json.loads(json.loads(self.requests[-1][1])["messages"][-1]["content"])
        self.assertEqual((prompt["metrics"], prompt["past_tests"][0]["change"]), (["signup"], "Short signup form"))

    def test_variations_keep_placeholders_and_schemas_have_types(self) -> None:
        node = self.start()
        self.replies = [variations("Hello, {{nick}}", "Hello, {{nickname}}", "Hello")]
        found = node.read("variation generate greeting --kind copy --current 'Welcome, {{nickname}}'")
        self.assertEqual([one["value"] for one in found["variations"]], ["Hello, {{nickname}}"])
        self.replies = [variations({"columns": 3})]
        node.read("""variation generate grid --kind layout --current '{"columns": 2}' --factor columns=2,3""")
        schema = json.loads(self.requests[-1][1])["response_format"]["json_schema"]["schema"]
        self.assertEqual(schema["properties"]["variations"]["items"]["properties"]["columns"]["type"], "number")
