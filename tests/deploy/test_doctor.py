"""What `doctor` and `cluster members` say about a cluster at each of its addresses, and `serve --check`."""

import json
import re
import signal
import socket
import subprocess
import unittest

from deploy.proxy import NEW_CERTIFICATE, frozen, share_tokens, start_proxy
from harness import Client, Node, free_address, wait_for
from relay.deployment import empty_cluster, start_cluster

# These checks fail on a busy test machine, and say nothing about the faults that are played here.
CHECKS_OF_LOAD = {"disk sync", "publication", "heartbeats", "members' clocks", "disk space"}


def reports(server):
    """Each member's report by its number."""
    members = json.loads(server.attempt("doctor -o json").stdout)["members"]
    return {int(report["member"]["node"]): report for report in members}


def failing(server):
    """Each failed check as its node and its name."""
    return {
        (node, check["name"])
        for node, report in reports(server).items()
        for check in report.get("checks", [])
        if not check.get("ok") and check["name"] not in CHECKS_OF_LOAD
    }


def member_lines(server):
    return {int(line[0]): line for line in server.run("cluster members").splitlines() if line[:1].isdigit()}


class Doctor(unittest.TestCase):
    def setUp(self):
        self.cluster = self.enterContext(empty_cluster())
        self.nodes = self.cluster.nodes

    def openssl(self, options):
        subprocess.run(f"{NEW_CERTIFICATE} {options}".split(), cwd=self.cluster.folder, capture_output=True, check=True)

    def sign(self, node, days):
        """Returns the options with which the node uses its certificate."""
        self.openssl(
            f"-days {days} -subj /CN=node -CA ca.pem -CAkey ca.key -keyout {node}.key -out {node}.pem"
            " -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"
            " -addext extendedKeyUsage=serverAuth,clientAuth"
        )
        return ["--peer-tls-cert", f"{node}.pem", "--peer-tls-key", f"{node}.key", "--peer-tls-ca", "ca.pem"]

    def test_every_address_names_the_node_whose_certificate_ends_until_it_is_renewed_or_removed(self):
        self.openssl("-days 400 -subj /CN=authority -keyout ca.key -out ca.pem")
        for node, days in ((1, 90), (2, 10), (3, 5)):
            self.cluster.add(*self.sign(node, days))
        self.cluster.create_token("root", "--role admin")
        share_tokens(self.cluster)

        for server in (*self.nodes.values(), start_proxy(self.cluster)):
            self.assertEqual(failing(server), {(2, "peer certificate"), (3, "peer certificate")})
        ended = self.nodes[1].attempt("doctor")
        self.assertEqual(ended.returncode, 4)
        self.assertRegex(ended.stdout, r"failing on nodes 2, 3: .*peer certificate")
        self.assertIn("on nodes 2, 3, peer certificate: replace", ended.stderr)
        checks = self.nodes[1].read("doctor", code=4)["checks"]
        self.assertIn("node 2 fails: ", next(check["detail"] for check in checks if check["name"] == "other nodes"))

        self.sign(2, 90)
        self.nodes[2].process.send_signal(signal.SIGHUP)
        wait_for("the renewal", lambda: failing(self.nodes[1]) == {(3, "peer certificate")})
        self.cluster.run("cluster remove 3")
        wait_for("the removal", lambda: not failing(self.nodes[1]) | failing(self.nodes[2]))
        self.assertIn(
            'featureops_check_failing{check="peer certificate"} 0', self.nodes[1].get("/metrics", self.cluster.secret())
        )

    def test_voters_lag_a_hung_node_and_a_lost_majority(self):
        start_cluster(self.cluster, 3, promote=False)
        share_tokens(self.cluster)
        follower = self.nodes[2]
        self.assertEqual(failing(follower), {(node, "voters") for node in self.nodes})
        self.assertIn("\nfeatureops_raft_voters 1\n", follower.get("/metrics", self.cluster.secret()))

        for node in (2, 3):
            self.cluster.run(f"cluster promote {node}", attempts=20)
        self.cluster.run("cluster transfer-leader 1")
        wait_for("three voters", lambda: not failing(follower))
        self.assertIn("\nfeatureops_raft_voters 3\n", follower.get("/metrics", self.cluster.secret()))

        folded = follower.attempt("doctor").stdout
        self.assertIn("3 of 3 voting nodes answer", folded)
        self.assertNotRegex(folded, r"(?m)^\S.*  ok  ")
        self.assertRegex(follower.attempt("doctor --all").stdout, r"(?m)^compilation +ok +nodes 1, 2, 3 ")
        for line in member_lines(follower).values():
            self.assertRegex(line, r"\d entries")

        # The proxy's first choice hangs.
        proxy = start_proxy(self.cluster, [self.nodes[node].address for node in (3, 2, 1)])
        with frozen(self.nodes[3]):
            ended = proxy.attempt("doctor --request-timeout 30s")
            self.assertEqual(ended.returncode, 4)
            self.assertIn("2 of 3 voting nodes answer", ended.stdout)
            self.assertIn("node 3 could not be asked", ended.stdout)
            self.assertRegex(member_lines(follower)[3], r"\d entries .* (down|unreachable) ")

        wait_for("node 3 to be up", lambda: re.search(r" up ", member_lines(follower)[3]))
        self.nodes[1].kill()
        self.nodes[3].kill()
        lines = member_lines(follower)
        self.assertEqual([" up " in lines[node] for node in (1, 2, 3)], [False, True, False], lines)
        wait_for("no leader", lambda: "knows of no leader" in follower.attempt("doctor").stdout)
        self.assertNotRegex(follower.run("cluster status"), r"(?m)^[13] .* up ")


class CheckOfSettings(unittest.TestCase):
    def setUp(self):
        self.cluster = self.enterContext(empty_cluster())
        self.folder = self.cluster.folder

    def serve(self, settings, *options):
        (self.folder / "node.toml").write_text(settings)
        return Client(cwd=self.folder).execute(["--config", "node.toml", "serve", *options])

    def test_it_refuses_what_a_start_refuses_in_the_same_words(self):
        (self.folder / "empty.pem").touch()
        unused = free_address()
        for mistake in (
            'lissen = "127.0.0.1:0"',
            'listen = "0.0.0.0:0"',
            'peer_listen = "0.0.0.0:0"',
            f'join = ["{unused}"]',
            f'listen = "{unused}"\npeer_listen = "{unused}"',
            f'peer_listen = "{unused}"\nadvertise = "{unused.replace("127.0.0.1", "0.0.0.0")}"',
            'data = "empty.pem"',
            'log_filter = "=["',
            '[tls]\ncert = "empty.pem"\nkey = "empty.pem"',
            '[peer_tls]\ncert = "missing.pem"',
            f'[oidc]\nissuer = "https://{unused}"',
            f'[warehouse]\nurl = "ftp://{unused}"',
        ):
            with self.subTest(mistake):
                settings = mistake if mistake.startswith("listen") else f'listen = "127.0.0.1:0"\n{mistake}'
                checked = self.serve(settings, "--check")
                self.assertEqual(checked.returncode, 2, checked.stdout)
                started = self.serve(settings).stderr.replace("the node did not start: ", "")
                self.assertEqual(checked.stderr.splitlines()[0], started.splitlines()[0])

    def test_it_passes_beside_a_running_node_and_leaves_no_trace(self):
        running = Node(self.cluster.stack, "--data", "used", folder=self.folder).start()
        other_server = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        other_server.setblocking(False)
        address = f"127.0.0.1:{other_server.getsockname()[1]}"

        for data in ("used", "new"):
            settings = f"""
                data = "{data}"
                listen = "{running.address}"
                peer_listen = "{free_address()}"
                join = ["{address}"]
                otlp_endpoint = "http://{address}"
                redis.url = "redis://{address}"
                redis.attributes = ["plan"]
            """
            checked = self.serve(settings, "--check", "--recover-admin")
            self.assertIn("the settings are valid", checked.stdout, checked.stderr)

        self.assertFalse((self.folder / "new").exists() or (self.folder / "used/admin.token").exists())
        self.assertRaises(BlockingIOError, other_server.accept)
