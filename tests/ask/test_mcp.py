"""`featureops mcp` with the official MCP client."""

import json
import socket
import subprocess
import tempfile
import unittest
from pathlib import Path
from typing import Any
from unittest.mock import ANY

import httpx2
from mcp import Client, MCPError, StdioServerParameters
from mcp.client.streamable_http import streamable_http_client

import harness
from ask.calls import answer_to, ask, list_flags, running, serve, with_token
from harness import BINARY, free_port, wait_for

# JSON of this kind has more than 3.5 characters to a token, so this is below 4,000 tokens.
MAX_LIST_CHARACTERS = 14_000
SAMPLE = {
    "shop.py": """from legacy import three_steps


def pay(client):
    if client.get_boolean_value("quick-pay", False):
        return "one step"
    return three_steps()
""",
    "legacy.py": 'def three_steps():\n    return "three steps"\n',
    "test_shop.py": "from legacy import three_steps\n\nassert three_steps()\n",
    "deploy.ini": "[service]\nport = 80\nforced = 'quick-pay'\n",
    "receipts.py": "class QuickPay:\n    pass\n",
    "README.md": "`quick-pay` shortened the checkout.\n",
}


def output(folder: Path, *command: str, given: str = "") -> str:
    return subprocess.check_output(command, input=given, text=True, cwd=folder)


class Mcp(unittest.IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        self.node = self.enterContext(serve())
        ask(self.node, "create a checkout flag for premium users")
        self.arguments = ["--server", self.node.url, "mcp"]

    async def call(self, client: Client, tool: str, **arguments: Any) -> Any:
        result = await client.call_tool(tool, arguments)
        self.assertFalse(result.is_error, result.content)
        return result.structured_content

    async def test_stdio_is_read_only_by_default(self) -> None:
        self.node.read("metric set refunds --kind proportion")
        before = list_flags(self.node)
        calls: list[tuple[str, dict[str, Any], str]] = [
            ("find_flags", {"query": "about checkout"}, "['checkout']"),
            ("get_flag", {"flag": "checkout"}, "premium"),
            ("explain_flag", {"flag": "checkout", "context": {"plan": "premium"}}, "TARGETING_MATCH"),
            ("propose_change", {"text": "kill checkout"}, "+ killed"),
            ("write_runbook", {"flag": "checkout"}, "# Runbook: checkout"),
            ("find_stale_flags", {}, "'totals': {'HEALTHY': 1}"),
            ("list_experiments", {}, "'experiments': []"),
            ("find_experiments", {"outcome": "better", "metric": "refunds"}, "No experiment measures"),
            ("list_incidents", {}, "'incidents': []"),
            ("list_metrics", {}, "refunds"),
            ("list_teams", {}, "{}"),
            ("list_environments", {}, "production"),
            ("count_events", {}, "evictedNames"),
            ("assess_impact", {"flag": "checkout"}, "rollout start checkout"),
            ("describe_operations", {}, "start_rollout"),
            ("ask", {"text": "who gets checkout?"}, "premium"),
            ("search_past_experiments", {"query": "pricing"}, "'searched': 0"),
            ("design_experiment", {"goal": "improve checkout conversion"}, "'hypothesis'"),
            ("generate_variations", {"element": "checkout button"}, "'rationale'"),
        ]
        async with Client(StdioServerParameters(command=BINARY, args=self.arguments)) as client:
            tools = (await client.list_tools()).tools
            names = [name for name, _, _ in calls] + ["analyze_experiment", "get_incident", "list_changes"]
            names += ["get_rollout", "compare_environments", "get_removal_task", "check_removal"]
            self.assertEqual(
                {tool.name: tool.annotations and tool.annotations.read_only_hint for tool in tools},
                dict.fromkeys(names, True),
            )
            for name, arguments, expected in calls:
                self.assertIn(expected, str(await self.call(client, name, **arguments)))
            for flag in (None, 7, "missing"):
                self.assertTrue((await client.call_tool("get_flag", {"flag": flag})).is_error)
            with self.assertRaises(MCPError):
                await client.call_tool("raise_alarm", {"flag": "checkout", "reason": "errors"})
        self.assertEqual(list_flags(self.node), before)

    async def test_writes_are_made_as_an_agent(self) -> None:
        self.node.read("metric set purchase --kind proportion")
        async with Client(StdioServerParameters(command=BINARY, args=[*self.arguments, "--allow-writes"])) as client:
            await self.call(client, "create_flag", flag="gift-cards")
            queued = await self.call(client, "queue_change", text="turn on gift-cards", reason="The code is deployed")
            self.assertIn("The code is deployed", str(await self.call(client, "list_changes", flag="gift-cards")))
            self.node.read(f"change comment {queued['pendingChange'].rsplit('/', 1)[1]} Wait")
            changes = (await self.call(client, "list_changes", flag="gift-cards"))["changes"]
            (comment,) = (comment for own in changes for comment in own.get("untrustedComments", []))
            self.assertEqual(comment["text"], "Wait")
            design = {"flag": "checkout", "variants": ["off", "on"], "metric": "purchase", "hypothesis": "More sales"}
            self.assertEqual(
                (await self.call(client, "draft_experiment", experiment="trial", **design))["state"], "DRAFT"
            )
            self.node.read("experiment start trial")
            result = (await self.call(client, "analyze_experiment", experiment="trial"))["result"]
            self.assertEqual((result["reading"], result["segments"]), ("EARLY", []))
            answer = await self.call(client, "ask", text="is trial significant yet?")
            self.assertIn(result["headline"], answer["text"])
            alarm = await self.call(client, "raise_alarm", flag="checkout", reason="errors")
        self.assertEqual(
            answer_to(self.node, "DecisionService/GetDecision", name=alarm["decision"])["principal"]["kind"], "AGENT"
        )

    async def test_an_agent_does_five_jobs_with_typed_operations(self) -> None:
        admin = with_token(self.node, "root", "ADMIN")
        agent = with_token(admin, "coder", "AGENT")
        admin.read("--environment staging metric set purchase --kind proportion")
        admin.read("history set --on")
        arguments, variables = [*self.arguments, "--allow-writes"], {"FEATUREOPS_TOKEN": agent.secret()}
        async with Client(StdioServerParameters(command=BINARY, args=arguments, env=variables)) as client:
            tools = [tool.model_dump(by_alias=True, exclude_none=True) for tool in (await client.list_tools()).tools]
            self.assertLess(len(json.dumps(tools, separators=(",", ":"))), MAX_LIST_CHARACTERS)

            async def call(tool: str, **arguments: Any) -> Any:
                return await self.call(client, tool, environment="staging", **arguments)

            async def change(operation: str, **fields: Any) -> None:
                described = await call("describe_operations", names=[operation])
                self.assertEqual([name for name in fields if f"  {name} (" not in described["fields"]], [])
                operations = [{"operation": operation, **fields}]
                self.assertIn("summary", await call("propose_change", operations=operations))
                queued = await call("queue_change", operations=operations, reason="The code is deployed")
                admin.read(f"--environment staging change approve {queued['pendingChange'].rsplit('/', 1)[1]}")

            async def value(flag: str, **context: str) -> Any:
                explained = await call("explain_flag", flag=flag, context={"targetingKey": "u", **context})
                return explained["evaluation"].get("value")

            await call("create_flag", flag="accent", variants=["#123ABC", "#FF00AA"])
            await call("create_flag", flag="page-size", variants=[20, 50])
            await change("edit_flag", name="page-size", turn_on={"conditions": 'build >= "3.10.0"', "variant": "50"})
            sizes = [await value("page-size", build=build) for build in ("3.9.0", "3.10.2")]
            self.assertEqual((sizes, await value("accent")), ([20, 50], "#123ABC"))

            await call("create_flag", flag="coupons")
            self.assertEqual((await call("get_flag", flag="coupons"))["owner"], "coder")
            stages = [{"basis_points": "10%"}, {"basis_points": "100%"}]
            await change("start_rollout", rollout={"name": "coupons", "stages": stages, "by_time": True})
            self.assertEqual((await call("get_flag", flag="coupons"))["rolloutBasisPoints"], 1_000)

            design = {"flag": "accent", "metric": "purchase", "hypothesis": "Pink sells"}
            await call("draft_experiment", experiment="pink", variants=["#123ABC", "#FF00AA"], **design)
            await change("start_experiment", name="pink")
            self.send_users(admin)
            admin.read("history flush")
            rows = (await call("analyze_experiment", experiment="pink", by="platform"))["rows"]
            lifts = {row["segment"]: row["lift"] > 0 for row in rows if row.get("lift")}
            self.assertEqual((lifts["ios"], lifts["web"]), (True, False))
            answer = await call("ask", text="should we ship pink?")
            self.assertIn("Where platform = ", answer["text"])

            await call("raise_alarm", flag="coupons", reason="Checkout fails for its users")
            self.assertEqual((await call("get_flag", flag="coupons"))["trip"]["principal"]["kind"], "AGENT")
            self.assertIn("coupons", (await call("ask", text="any incidents or kills today?"))["text"])

            self.assertIn("totals", await call("find_stale_flags"))
            await change("archive_flag", name="page-size")
            self.assertNotIn("page-size", (await call("find_flags"))["flags"])
        self.assertEqual(len(list_flags(admin)), 1)

    async def test_an_agent_works_alone_where_a_person_may(self) -> None:
        admin = with_token(self.node, "root", "ADMIN")
        variables = {"FEATUREOPS_TOKEN": with_token(admin, "coder", "AGENT").secret()}
        admin.read("--environment staging metric set purchase --kind proportion --direction higher")
        admin.read("--environment staging flag create base --here")
        arguments = [*self.arguments, "--allow-writes", "--apply-in", "staging"]
        async with Client(StdioServerParameters(command=BINARY, args=arguments, env=variables)) as client:

            async def call(tool: str, **arguments: Any) -> Any:
                return await self.call(client, tool, environment="staging", **arguments)

            async def refused(tool: str, **arguments: Any) -> str:
                result = await client.call_tool(tool, {"environment": "staging", **arguments})
                self.assertTrue(result.is_error, result.content)
                return str(result.content)

            self.assertNotIn('"type": [', json.dumps([tool.input_schema for tool in (await client.list_tools()).tools]))
            labels = {"description": "Rows", "owner": "web", "tags": ["list"]}
            await call("create_flag", flag="rows", variants=["10", "25"], json=True, everywhere=True, **labels)
            flag = await self.call(client, "get_flag", flag="rows")
            self.assertEqual(
                {name: flag[name] for name in (*labels, "variants")}, labels | {"variants": {"10": 10, "25": 25}}
            )
            write = {
                "operation": "set_flag",
                "flag": {"name": "rows", "default_variant": "25"},
                "update_mask": "default_variant",
            }
            await call("apply_change", operations=[write])
            self.assertIn(
                "rows differs in: default variant", (await call("compare_environments", other="production"))["text"]
            )
            await call("apply_change", text="gradually roll out base by time")
            self.assertEqual((await call("get_rollout", flag="base"))["status"]["wait"], "TIME")
            design = {"flag": "rows", "variants": ["25", "10"], "metric": "purchase", "hypothesis": "Less is more"}
            await call("draft_experiment", experiment="short", even_split=True, **design)
            start = {"operation": "start_experiment", "name": "short"}
            self.assertIn("human", await refused("apply_change", operations=[start]))
            admin.read("--environment staging experiment start short")
            self.assertEqual((await call("get_flag", flag="rows"))["allocation"]["weightsBasisPoints"], [5_000, 5_000])

            guard = {"operation": "set_guard", "guard": {"name": "base", "rules": [{"metric": "purchase"}]}}
            skip = {"operation": "change_rollout", "name": "base", "action": "ADVANCE"}
            for operation in (guard, skip):
                self.assertIn("a person must", await refused("apply_change", operations=[operation]))
            self.assertIn("only in staging", await refused("apply_change", text="turn on checkout in production"))
            self.assertIn(
                "only in staging", await refused("apply_change", operations=[write], environment="production")
            )
            admin.read("--environment staging change policy --require-approval")
            self.assertIn("requires approval", await refused("apply_change", text="tag base with web"))

            queued = await call("queue_change", text="turn off base")
            self.assertEqual((await call("withdraw_change", change=queued["pendingChange"]))["state"], "CANCELLED")
            admin.read("--environment staging change submit --id theirs --reason test -- flag off base")
            self.assertIn("someone else's", await refused("withdraw_change", change="theirs"))

    async def test_an_agent_removes_a_flag_by_the_task_alone(self) -> None:
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name, text in SAMPLE.items():
            (folder / name).write_text(text)
        self.node.read("flag create quick-pay")
        self.node.read("flag on quick-pay")
        async with Client(StdioServerParameters(command=BINARY, args=self.arguments, cwd=folder)) as client:

            async def check() -> Any:
                return await self.call(client, "check_removal", flag="quick-pay")

            task = await self.call(client, "get_removal_task", flag="quick-pay")
            self.assertEqual(
                (task["valueToKeep"], task["objections"], (await check())["verdict"]), ("true", [], "not gone")
            )
            self.assertIn("test_shop.py", task["testsToReview"][0])
            output(folder, "git", "apply", given=task["patch"])
            for reference in (await check())["references"]:
                name, line, _ = reference.split(":", 2)
                self.assertIn(f"{name}:{line}:", str(task["references"]))
                lines = (folder / name).read_text().splitlines(keepends=True)
                (folder / name).write_text("".join(lines[: int(line) - 1] + lines[int(line) :]))
            done = await check()
            self.assertEqual((done["verdict"], len(done["inProse"]), len(done["lookalikes"]) > 0), ("gone", 1, True))
            self.assertEqual(output(folder, "python3", "-B", "-c", "import shop; print(shop.pay(None))"), "one step\n")
            (folder / "worker.rb").write_text("charge if Gate.open?('quick-pay')\n")
            self.assertEqual([(await check())[name] for name in ("verdict", "references")], ["not gone", [ANY]])
            task = await self.call(client, "get_removal_task", flag="checkout")
            self.assertEqual((task["valueToKeep"], task["patch"]), (None, ""))
            self.assertTrue((await client.call_tool("check_removal", {"flag": "a", "path": ".."})).is_error)

    def send_users(self, node: harness.Client) -> None:
        """The second variant helps on iOS, and harms on the web."""
        exposures, outcomes = [], []
        for number in range(4_000):
            is_ios, is_pink, unit = number % 2 == 0, number % 10 < 2, f"user-{number}"
            shown = {"experiment": "pink", "unit": unit, "variant": "#FF00AA" if is_pink else "#123ABC"}
            exposures.append(shown | {"attributes": {"platform": "ios" if is_ios else "web"}})
            if number // 10 % 10 < (6 if is_ios == is_pink else 2):
                outcomes.append({"metric": "purchase", "unit": unit, "value": 1})
        answer_to(node, "FactService/ReportExposures", environment="staging", exposures=exposures)
        answer_to(node, "FactService/ReportOutcomes", environment="staging", outcomes=outcomes)

    async def test_http_uses_the_clients_token(self) -> None:
        admin = with_token(self.node, "root", "ADMIN")
        viewer = with_token(admin, "viewer", "VIEW")
        port = free_port()
        url = f"http://127.0.0.1:{port}/mcp"
        self.enterContext(
            running("env", f"FEATUREOPS_TOKEN={admin.secret()}", BINARY, *self.arguments, "--http", f"127.0.0.1:{port}")
        )

        def is_listening() -> bool:
            with socket.create_connection(("127.0.0.1", port)):
                return True

        wait_for("the MCP server", is_listening, ignoring=(OSError,))
        async with Client(url) as client:
            self.assertIn("Unauthenticated", str((await client.call_tool("get_flag", {"flag": "checkout"})).content))
        async with httpx2.AsyncClient(headers={"authorization": f"Bearer {viewer.secret()}"}) as http:
            async with Client(streamable_http_client(url, http_client=http)) as client:
                self.assertEqual((await self.call(client, "find_flags"))["flags"], ["checkout"])
            self.assertEqual(
                (await http.post(url, json={}, headers={"origin": "https://page.example"})).status_code, 403
            )
