"""Redis as it is deployed: with restricted users, and as a cluster."""

import unittest

from connectors.servers import Sandbox, connector_status, eventually, execute, start_node, wait_healthy
from harness import free_port

USERS = [f"user-{number}" for number in range(60)]
RULE = """--type boolean --variant on=true --variant off=false --default off --rule 'plan = "pro" -> on'"""


class Deployments(unittest.TestCase):
    def setUp(self):
        self.sandbox = self.enterContext(Sandbox())

    def redis(self, *options):
        port = str(free_port())
        process = self.sandbox.spawn(
            "redis-server",
            "--bind",
            "127.0.0.1",
            "--port",
            port,
            "--save",
            "",
            *options,
        )
        eventually(lambda: execute("redis-cli", "-p", port, "ping"), "PONG\n")
        execute(
            "redis-cli",
            "-p",
            port,
            *["acl", "setuser", "reader", "on", ">secret", "~user:*", "+@read"],
        )
        return port, process

    def node(self, port):
        execute(
            "redis-cli",
            "-c",
            "-p",
            port,
            stdin="".join(f"hset user:{user} plan pro\n" for user in USERS),
        )
        settings = {
            "attributes": "plan",
            "timeout_ms": 1000,
            "url": f"redis://reader:secret@127.0.0.1:{port}",
        }
        node = start_node(self.sandbox, {f"redis.{name}": value for name, value in settings.items()})
        node.run(f"flag set reports {RULE}")
        return node

    def served(self, node):
        return sum(
            node.fetch("/ofrep/v1/evaluate/flags/reports", {"context": {"targetingKey": u}})["value"] for u in USERS
        )

    def test_a_user_who_may_only_read(self):
        node = self.node(self.redis()[0])
        wait_healthy(node, "redis")
        self.assertEqual(self.served(node), len(USERS))

    def test_a_cluster(self):
        shards = [
            self.redis(*f"--cluster-enabled yes --cluster-port {free_port()} --cluster-config-file {n}.conf".split())
            for n in range(3)
        ]
        ports = [port for port, _ in shards]
        execute(
            "redis-cli",
            "--cluster",
            "create",
            *(f"127.0.0.1:{port}" for port in ports),
            "--cluster-yes",
        )
        eventually(lambda: all("state:ok" in execute("redis-cli", "-p", port, "cluster", "info") for port in ports))
        node = self.node(ports[0])
        self.assertIn("+cluster|slots", connector_status(node, "redis")["lastError"])
        wait_healthy(node, "redis", healthy=False)
        for port in ports:
            execute(
                "redis-cli",
                "-p",
                port,
                *["acl", "setuser", "reader", "+ping", "+cluster|slots"],
            )
        wait_healthy(node, "redis")
        self.assertEqual(self.served(node), len(USERS))
        shards[2][1].kill()
        wait_healthy(node, "redis", healthy=False)
