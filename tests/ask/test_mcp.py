"""`featureops mcp` with the official MCP client."""

import socket
import unittest
from typing import Any

import httpx2
from mcp import Client, MCPError, StdioServerParameters
from mcp.client.streamable_http import streamable_http_client
from node import BINARY, free_port, running, serve, wait_for


class Mcp(unittest.IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        self.node = self.enterContext(serve())
        self.node.ask("create a checkout flag for premium users")
        self.arguments = ["--server", self.node.url, "mcp"]

    async def call(self, client: Client, tool: str, **arguments: Any) -> Any:
        result = await client.call_tool(tool, arguments)
        self.assertFalse(result.is_error, result.content)
        return result.structured_content

    async def test_stdio_is_read_only_by_default(self) -> None:
        self.node.run("metric set refunds --kind proportion")
        before = self.node.flags()
        calls: list[tuple[str, dict[str, Any], str]] = [
            ("find_flags", {"query": "about checkout"}, "['checkout']"),
            ("get_flag", {"flag": "checkout"}, "premium"),
            ("explain_flag", {"flag": "checkout", "context": {"plan": "premium"}}, "TARGETING_MATCH"),
            ("propose_change", {"text": "kill checkout"}, "+ killed"),
            ("write_runbook", {"flag": "checkout"}, "# Runbook: checkout"),
            ("find_stale_flags", {}, "'totals': {'HEALTHY': 1}"),
            ("list_experiments", {}, "'experiments': []"),
            ("list_incidents", {}, "'incidents': []"),
            ("list_metrics", {}, "refunds"),
            ("ask", {"text": "who gets checkout?"}, "premium"),
            ("search_past_experiments", {"query": "pricing"}, "'searched': 0"),
            ("design_experiment", {"goal": "improve checkout conversion"}, "'hypothesis'"),
            ("generate_variations", {"element": "checkout button"}, "'rationale'"),
        ]
        async with Client(StdioServerParameters(command=BINARY, args=self.arguments)) as client:
            tools = (await client.list_tools()).tools
            names = [name for name, _, _ in calls] + ["analyze_experiment", "get_incident", "list_changes"]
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
        self.assertEqual(self.node.flags(), before)

    async def test_writes_are_made_as_an_agent(self) -> None:
        self.node.run("metric set purchase --kind proportion")
        async with Client(StdioServerParameters(command=BINARY, args=[*self.arguments, "--allow-writes"])) as client:
            await self.call(client, "create_flag", flag="gift-cards")
            await self.call(client, "queue_change", text="turn on gift-cards", reason="The code is deployed")
            self.assertIn("The code is deployed", str(await self.call(client, "list_changes", flag="gift-cards")))
            design = {"flag": "checkout", "variants": ["off", "on"], "metric": "purchase", "hypothesis": "More sales"}
            self.assertEqual(
                (await self.call(client, "draft_experiment", experiment="trial", **design))["state"], "DRAFT"
            )
            self.node.run("experiment start trial")
            result = (await self.call(client, "analyze_experiment", experiment="trial"))["result"]
            self.assertEqual((result["reading"], result["segments"]), ("EARLY", []))
            answer = await self.call(client, "ask", text="is trial significant yet?")
            self.assertIn(result["headline"], answer["text"])
            alarm = await self.call(client, "raise_alarm", flag="checkout", reason="errors")
        self.assertEqual(
            self.node.call("DecisionService/GetDecision", name=alarm["decision"])["principal"]["kind"], "AGENT"
        )

    async def test_http_uses_the_clients_token(self) -> None:
        admin = self.node.with_token("root", "ADMIN")
        viewer = admin.with_token("viewer", "VIEW")
        port = free_port()
        url = f"http://127.0.0.1:{port}/mcp"
        self.enterContext(
            running("env", f"FEATUREOPS_TOKEN={admin.token}", BINARY, *self.arguments, "--http", f"127.0.0.1:{port}")
        )

        def is_listening() -> bool:
            with socket.create_connection(("127.0.0.1", port)):
                return True

        wait_for("the MCP server", is_listening)
        async with Client(url) as client:
            self.assertIn("Unauthenticated", str((await client.call_tool("get_flag", {"flag": "checkout"})).content))
        async with httpx2.AsyncClient(headers={"authorization": f"Bearer {viewer.token}"}) as http:
            async with Client(streamable_http_client(url, http_client=http)) as client:
                self.assertEqual((await self.call(client, "find_flags"))["flags"], ["checkout"])
            self.assertEqual(
                (await http.post(url, json={}, headers={"origin": "https://page.example"})).status_code, 403
            )
