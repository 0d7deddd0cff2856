"""Chat-style requests on a real node, each checked by evaluation; a scripted model; an MCP agent; imported sheets."""

import json
import subprocess
import threading
import time
import unittest
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from connectors.servers import Sandbox, start_node
from harness import BINARY

PARENT = "environments/production"
BOOLEAN = "--type boolean --variant on=true --variant off=false --default off --safe off"


class Assistant(unittest.TestCase):
    def start(self, settings=None):
        self.sandbox = self.enterContext(Sandbox())
        self.node = node = start_node(self.sandbox, settings or {})
        node.run(f"flag set quarter {BOOLEAN} --rule 'always -> split on=25%,off=75%'")
        node.run(f"""flag set reports {BOOLEAN} --rule 'plan = "enterprise" -> on'""")
        node.run(f"flag set wizard {BOOLEAN}")
        node.run("metric set purchase --kind proportion --direction higher")

    def ask(self, text, **more):
        return self.node.call("AskService/Ask", parent=PARENT, text=text, **more)

    def do(self, text):
        response = self.ask(text)
        self.assertEqual(response["kind"], "PLAN", response)
        return self.node.call("AskService/ApplyPlan", parent=PARENT, plan=response["plan"])

    def evaluate(self, flag, user="u", **context):
        context["targetingKey"] = user
        return self.node.call(
            "EvaluationService/Evaluate",
            environment="production",
            flag=flag,
            context=context,
        )

    def users_on(self, flag):
        return {n for n in range(100) if self.evaluate(flag, f"u{n}")["variant"] == "on"}

    def test_flag_changes_do_what_their_words_say(self):
        self.start()
        node, before = self.node, self.users_on("quarter")
        self.do("turn off quarter")
        self.assertEqual(self.users_on("quarter"), set())
        self.do("turn quarter back on")
        self.assertEqual(self.users_on("quarter"), before)
        self.assertIn("35% on", self.ask("increase quarter by 10 points")["plan"]["audiences"][0])
        for text in ("lower reports to 30%", "increase quarter to 5%"):
            self.assertEqual(self.ask(text)["kind"], "CLARIFICATION", text)

        node.run("flag set retries --type number --variant few=1 --variant many=9 --default few")
        self.do("set retries to 4")
        self.assertEqual({self.evaluate("retries", f"u{n}")["value"] for n in range(20)}, {4})
        node.run("""segment set staff --clause 'email ends_with "@shop.example"'""")
        self.do("add kim@other.example to wizard")
        self.assertEqual(self.evaluate("wizard", email="kim@other.example")["variant"], "on")

        self.do("customers keep complaining so disable quarter and reports")
        self.assertEqual(self.users_on("quarter"), set())
        self.assertEqual(self.evaluate("reports", plan="enterprise")["variant"], "off")
        self.do("turn on reports for the next 3 hours")
        self.assertEqual(self.evaluate("reports", plan="enterprise")["variant"], "on")
        (undo,) = node.call("ScheduleService/ListSchedules", parent=PARENT)["schedules"]
        self.assertTrue(undo["change"]["flag"]["disabled"])
        self.do("kill wizard and reports")
        self.assertEqual(self.evaluate("wizard", email="kim@other.example")["variant"], "off")

    def test_questions_and_an_experiment_from_draft_to_end(self):
        self.start()
        self.do("run an A/B test on wizard with purchase as the metric")
        self.assertIn("has not started", self.ask("is wizard-test significant yet")["text"])
        self.do("start the wizard experiment")
        self.assertGreater(len(self.users_on("wizard")), 30)
        self.assertIn("wizard-test is running", self.ask("how is the wizard test doing?")["text"])
        self.assertEqual(self.ask("ship the winner of wizard-test")["kind"], "CLARIFICATION")
        self.do("stop wizard-test")
        self.assertEqual(self.users_on("wizard"), set())
        self.assertIn("0 open incidents", self.ask("any incidents open?")["text"])
        self.assertIn(
            "quarter",
            self.ask("logins are failing, did any flag change in the last hour?")["flags"],
        )
        self.do("I want to improve checkout conversion")
        self.assertIn("1 draft experiment", self.ask("list draft experiments")["text"])
        advice = self.ask("how can we reduce refund requests?")["text"]
        self.assertIn("1. A change of your own", advice)
        self.assertNotIn("2. ", advice)

    def test_the_founding_examples_work_as_typed(self):
        self.start()
        sheet = self.sandbox.folder / "past.csv"
        sheet.write_text(
            "id,description,effect,se\n"
            "fewer-fields,Simplify the checkout form to four fields,0.08,0.02\n"
            "one-column,A simpler checkout form in one column,0.01,0.02\n"
            "photos,Larger photos,0.05,0.02\n"
        )
        self.node.run(f"memory import {sheet}")
        self.do("I want to improve checkout conversion")
        listed = self.node.call("ExperimentService/ListExperiments", parent=PARENT)
        self.assertEqual([own["state"] for own in listed["experiments"]], ["DRAFT"])
        for question in (
            "What if we simplify the checkout form?",
            "Should we simplify the checkout form?",
            "Have we tried simplifying the checkout form?",
            "Will simplifying the checkout form improve conversion?",
        ):
            text = self.ask(question)["text"]
            for part in ("fewer-fields", "one-column", "1 of these 2 experiments had a winner"):
                self.assertIn(part, text, question)

    def test_an_answer_covers_the_question_or_says_what_it_left_out(self):
        self.start()
        node = self.node
        node.run("""segment set staff --clause 'email ends_with "@shop.example"'""")
        node.run(
            "experiment create tour --flag wizard --arm off --arm on"
            " --primary-metric purchase --hypothesis 'A tour sells'"
        )
        self.do("start tour")
        self.do("set quarter to 40% and make lena its owner")
        self.do("give staff reports")
        for question, part in (
            ("what's the hypothesis behind tour", "Hypothesis: A tour sells"),
            ("who started the tour experiment", "start by local"),
            ("break down tour by country", "tour by country"),
            ("show the last 2 changes", "The newest 2 of"),
            ("who owns quarter", "owner: lena"),
            ("what was quarter set to yesterday", "it did not exist yet"),
            ("does staff get quarter", "quarter serves: 40% on"),
            ("what's live for enterprise", "On (1)\n  reports: 100% on"),
            ("is kim@shop.example in staff", "kim@shop.example is in staff"),
            ("sample size for a 10% lift on a 5% baseline?", "relative lift 10%"),
            ("catch me up", "1 running experiment"),
        ):
            text = self.ask(question)["text"]
            self.assertIn(part, text, question)
            self.assertNotIn("Words not used", text, question)
        self.assertIn(
            'Words not used: "hipaa compliant"',
            self.ask("is reports hipaa compliant?")["text"],
        )
        self.do("kill quarter")
        back = self.ask("re-enable quarter for staff only")
        self.assertEqual(back["kind"], "CLARIFICATION")
        self.assertIn("may serve everyone (40% on", back["text"])

    def test_a_plan_waits_where_approval_is_required(self):
        self.start()
        self.node.run("change policy --require-approval")
        change = self.do("turn on wizard")["pendingChange"].rsplit("/", 1)[1]
        self.assertEqual(self.users_on("wizard"), set())
        self.assertIn(change, self.ask("anything waiting for approval?")["text"])
        self.node.run(f"--principal human:reviewer change approve {change}")
        self.assertEqual(len(self.users_on("wizard")), 100)
        self.do("kill wizard")
        self.assertEqual(self.users_on("wizard"), set())

    def start_with_model(self):
        """Returns the replies to give, and the requests that were seen."""
        replies, seen = [], []

        class Model(BaseHTTPRequestHandler):
            def do_POST(self):
                seen.append(
                    (
                        time.monotonic(),
                        self.rfile.read(int(self.headers["content-length"])).decode(),
                    )
                )
                status, reply = replies.pop(0)
                choice = {"message": {"role": "assistant", "content": json.dumps(reply)}}
                body = json.dumps({"choices": [choice]} if status == 200 else {"error": {"message": reply}}).encode()
                self.send_response(status)
                for header in (
                    ("content-type", "application/json"),
                    ("content-length", len(body)),
                    ("retry-after", 2),
                ):
                    self.send_header(*header)
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_):
                pass

        server = self.enterContext(HTTPServer(("127.0.0.1", 0), Model))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.shutdown)
        self.start(
            {
                "llm.model": "m?max_tokens=9000",
                "llm.endpoint": f"http://127.0.0.1:{server.server_port}",
            }
        )
        return replies, seen

    def test_correct_model_replies_become_plans(self):
        replies, _ = self.start_with_model()
        node = self.node
        node.run(f"flag set player {BOOLEAN}")
        node.run("trip player --reason errors")
        node.run(f"flag set banner {BOOLEAN}")
        node.run("flag set quarter --update --tag web")
        node.run("flag set retries --type number --variant few=1 --variant many=9 --default few")
        node.run(
            "flag set layout --type string --variant list=list --variant grid=grid --variant feed=feed --default list"
        )
        node.run("segment set testers")
        for key, flag in (("tour", "wizard"), ("promo", "banner")):
            node.run(f"experiment create {key} --flag {flag} --arm off --arm on --primary-metric purchase")
        node.run("experiment start tour")
        self.do("turn off reports in 30 days")
        # Model-labelled: each line is a request, and the reply that a model should give.
        lines = (Path(__file__).parent / "model_replies.jsonl").read_bytes().decode().splitlines()
        tomorrow = (datetime.now(UTC) + timedelta(days=1)).strftime("%Y-%m-%dT09:00:00Z")
        asked, missed = 0, []
        for line in lines:
            reply = json.loads(line.replace("TOMORROW", tomorrow))
            text = reply.pop("text")
            replies[:] = [(200, reply)]
            response = self.ask(text)
            asked += not replies
            if response["kind"] != "PLAN":
                missed.append((text, response["text"], response.get("notes")))
        print(f"{len(lines) - len(missed)} of {len(lines)} plans; {asked} asked the model")
        self.assertGreaterEqual(asked, 60)
        self.assertLessEqual(len(missed), 0.05 * asked, missed)

    def test_a_model_looks_up_answers_and_is_waited_for(self):
        replies, seen = self.start_with_model()
        lookup, history = (
            {"action": "status", "flag": "quarter"},
            [{"request": "earlier words", "response": "ok"}],
        )
        replies += [
            (429, "slow down"),
            (200, lookup),
            (200, {"action": "answer", "answer": "25% have it."}),
        ]
        self.assertTrue(self.ask("and the zorp one?", history=history)["text"].startswith("25% have it."))
        self.assertGreaterEqual(seen[1][0] - seen[0][0], 2)
        self.assertTrue(all(part in seen[2][1] for part in ("earlier words", "25% on", "9000")))
        replies += [
            (200, lookup),
            (200, {"action": "answer", "answer": "31% have it."}),
            (200, {"action": "answer", "answer": "31% have it."}),
        ]
        self.assertNotIn("31%", self.ask("and the zorp one?")["text"])
        replies += [(400, "unknown parameter")]
        self.assertIn("HTTP 400: unknown parameter", self.ask("zorp")["notes"][0])

    def test_an_agent_creates_a_flag_and_queues_its_release(self):
        self.start()
        command = [BINARY, "--server", self.node.address, "mcp", "--allow-writes"]
        agent = self.enterContext(
            subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
                env={},
            )
        )

        def send(method, **fields):
            print(
                json.dumps({"jsonrpc": "2.0", "method": method, **fields}),
                file=agent.stdin,
                flush=True,
            )
            return json.loads(agent.stdout.readline())["result"] if "id" in fields else None

        def call(name, **arguments):
            return send("tools/call", id=1, params={"name": name, "arguments": arguments})

        client = {"name": "test", "version": "1"}
        send(
            "initialize",
            id=0,
            params={
                "protocolVersion": "2025-06-18",
                "capabilities": {},
                "clientInfo": client,
            },
        )
        send("notifications/initialized")
        self.assertFalse(call("create_flag", flag="gift-wrap").get("isError"))
        self.assertTrue(call("create_flag", flag="quarter")["isError"])
        queued = call("queue_change", text="turn on gift-wrap", reason="Tests pass")["structuredContent"]
        self.assertEqual(self.users_on("gift-wrap"), set())
        self.node.run(f"change approve {queued['pendingChange'].rsplit('/', 1)[1]}")
        self.assertEqual(len(self.users_on("gift-wrap")), 100)
        self.assertEqual(call("find_stale_flags")["structuredContent"]["flags"], [])
        prices = call("generate_variations", element="plan", current="24.99")["structuredContent"]
        self.assertEqual(prices["kind"], "PRICE")

    def test_sheets_are_imported_and_forecasts_name_their_basis(self):
        self.start({"llm.embedding_model": "folder:missing"})
        self.node.run("metric set refunds --kind proportion --direction lower")
        sheets = {
            "wide": "id,description,Control Visitors,Control Conversions,Variant Visitors,Variant Conversions,date\n"
            "wide,Larger photos,10000,500,10000,600,45000",
            "long": "id,description,variant,visitors,conversions\n"
            "long,Free samples,control,10000,500\nlong,Free samples,b,10000,600",
            "range": "id,description,metric,lift,ci_lower,ci_upper\nrange,Size guide,refunds,-10%,-14%,-6%",
            "p": "id,description,lift,p_value\np,Mandatory phone number field,-0.2,0.00001",
        }
        for name, text in sheets.items():
            (self.sandbox.folder / f"{name}.csv").write_text(text + "\n")
            self.node.run(f"memory import {self.sandbox.folder / name}.csv")
        found = self.node.call("MemoryService/SearchMemory", parent=PARENT)
        entries = {match["entry"]["id"]: match["entry"] for match in found["matches"]}
        for name, lift, error in (
            ("wide", 0.2, 0.0707),
            ("long", 0.2, 0.0707),
            ("range", -0.1, 0.0204),
            ("p", -0.2, 0.0453),
        ):
            (effect,) = entries[name]["effects"]
            self.assertAlmostEqual(effect["lift"], lift)
            self.assertAlmostEqual(effect["standardError"], error, places=3)
        self.assertEqual((found["wins"], entries["wide"]["endTime"][:10]), (3, "2023-03-15"))

        def similar(query):
            return self.node.call("MemoryService/FindSimilarExperiments", parent=PARENT, query=query)

        unrelated, loser = (
            similar("water the plants"),
            similar("mandatory phone number field")["forecast"],
        )
        self.assertEqual(unrelated["forecast"]["basis"], "base_rate")
        self.assertIn("model fetch", " ".join(unrelated["notes"]))
        self.assertLess(loser["probabilityBetter"], 0.1)

    def test_variations_keep_the_action_and_the_language(self):
        self.start()
        for element, current in (
            ("button", "Cancel my plan"),
            ("button", "Maintenant acheter"),
            ("headline", "Coffee, fresh"),
        ):
            brief = {"element": element, "current": current}
            found = self.node.call("VariationService/GenerateVariations", parent=PARENT, brief=brief)
            self.assertEqual(found["variations"], [], current)
            self.assertIn("need a language model", " ".join(found["notes"]))
