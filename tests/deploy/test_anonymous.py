"""What a caller without a token gets from a node on loopback, directly and through nginx on the same machine."""

import json
import re
import unittest

import grpc

from harness import ROOT, Client, Node, free_port, start_nginx
from relay.deployment import empty_cluster, relay_options

RULES = "/flagd.sync.v1.FlagSyncService/FetchAllFlags"
CREATE_TOKEN = "/featureops.v1.TokenService/CreateToken"
READS = {
    RULES: {},
    "/ofrep/v1/evaluate/flags/pricing": {"context": {"targetingKey": "visitor"}},
    "/ofrep/v1/evaluate/flags": {"context": {"targetingKey": "visitor"}},
    "/featureops.v1.EvaluationService/Evaluate": {"environment": "production", "flag": "pricing"},
    "/metrics": None,
}
# The node's check against DNS rebinding accepts this name, and any caller can send it.
LOCAL_NAME = {"host": "localhost"}
PUBLIC_NAME = {"host": "flags.example"}


class AnonymousCallers(unittest.TestCase):
    def start(self, *options):
        self.cluster = cluster = self.enterContext(empty_cluster())
        log = cluster.folder / "node.log"
        self.node = Node(cluster.stack, "--data", "data", *options, folder=cluster.folder, log=log)
        cluster.nodes[1] = self.node.start()
        cluster.run("flag create pricing")
        cluster.run("flag force pricing --unit tester@example.com --variant on")

    def proxy(self, servers, port):
        start_nginx(self.cluster.stack, servers, port)
        return Client(f"127.0.0.1:{port}")

    def plain_nginx(self):
        port = free_port()
        return self.proxy(f"server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass {self.node.url}; }} }}", port)

    def published_nginx(self, protocol=""):
        """Our configuration without its TLS, where one port speaks either HTTP/1.1 or `http2`."""
        port = free_port()
        servers = (ROOT / "nodes/deploy/nginx.conf").read_text()
        servers = servers.replace("443 ssl http2", f"127.0.0.1:{port} {protocol}")
        servers = re.sub(r"ssl_certificate.*", "", servers)
        return self.proxy(re.sub(r"flags-\d:7400", self.node.address, servers), port)

    def statuses(self, server, token="", prefix="", host=LOCAL_NAME):
        return {path: server.request(prefix + path, body, token, host)[0] for path, body in READS.items()}

    def grpc_rules(self, proxy):
        """The encoded answer to a gRPC request for the rules."""
        with grpc.insecure_channel(proxy.address) as channel:
            return channel.unary_unary(RULES)(b"", timeout=60)

    def test_a_proxy_does_not_pass_on_the_rights_of_local_programs(self):
        self.start("--set", "metrics_need_token=false")
        admin = self.cluster.create_token("root", "--role admin")
        allowed = dict.fromkeys(READS, 200)
        refused = dict.fromkeys(READS, 401)
        self.assertEqual(self.statuses(self.node), refused | {"/metrics": 200})

        published = self.published_nginx()
        for proxy, prefix in ((self.plain_nginx(), ""), (published, ""), (published, "/flags")):
            self.assertEqual(self.statuses(proxy, prefix=prefix), refused)
            self.assertEqual(self.statuses(proxy, admin, prefix), allowed)
        self.assertEqual(published.request("/readyz", headers=PUBLIC_NAME)[0], 200)

        with self.assertRaises(grpc.RpcError) as refusal:
            self.grpc_rules(self.published_nginx("http2"))
        self.assertEqual(refusal.exception.code(), grpc.StatusCode.UNAUTHENTICATED)

    def test_a_proxy_cannot_create_the_first_token(self):
        self.start()
        request = {"token": {"name": "tokens/stranger", "roles": ["ADMIN"]}}
        proxies = [self.plain_nginx(), self.published_nginx()]
        for proxy in proxies:
            status, text = proxy.request(CREATE_TOKEN, request, headers=LOCAL_NAME)
            self.assertEqual((status, json.loads(text)["reason"]), (403, "FIRST_TOKEN_THROUGH_PROXY"))
        self.assertEqual(self.cluster.read("token list").get("tokens", []), [])

        admin = self.cluster.create_token("root", "--role admin")
        self.assertEqual(proxies[0].request(CREATE_TOKEN, request, admin)[0], 200)

    def test_a_proxied_stream_ends_with_the_first_token(self):
        self.start()
        proxy = self.published_nginx()
        flags = json.loads(proxy.request("/ofrep/v1/evaluate/flags", {"context": {}})[1])
        address = flags["eventStreams"][0]["endpoint"]["requestUri"]
        with proxy.open(address) as stream:
            self.assertEqual(stream.status, 200)
            self.cluster.create_token("root", "--role admin")
            # This times out if the stream stays open.
            while stream.readline():
                pass
        self.assertEqual(proxy.request(address)[0], 401)

    def test_the_first_token_ends_anonymous_access_to_nodes_and_relays(self):
        self.start()
        self.assertEqual(self.statuses(self.node), dict.fromkeys(READS, 200))
        admin = self.cluster.create_token("root", "--role admin")
        options = relay_options(self.cluster, "relay")
        relay = Node(self.cluster.stack, *options, command="relay", folder=self.cluster.folder).start()
        for server in (self.node, relay):
            self.assertEqual(self.statuses(server), dict.fromkeys(READS, 401))
            self.assertEqual(self.statuses(server, admin), dict.fromkeys(READS, 200))

    def test_a_named_environment_stays_open_through_a_proxy(self):
        self.start("--anonymous-evaluation", "production")
        self.cluster.run("environment set staging")
        self.cluster.create_token("root", "--role admin")
        staging = {"environment": "staging", "flag": "pricing"}
        for proxy in (self.plain_nginx(), self.published_nginx()):
            self.assertEqual(self.statuses(proxy, host=PUBLIC_NAME), dict.fromkeys(READS, 200) | {"/metrics": 401})
            self.assertIn(proxy.request("/featureops.v1.EvaluationService/Evaluate", staging)[0], (401, 403))
        self.assertIn(b"tester@example.com", self.grpc_rules(self.published_nginx("http2")))
        self.assertEqual(self.statuses(self.node, host=PUBLIC_NAME), dict.fromkeys(READS, 403) | {"/metrics": 401})
