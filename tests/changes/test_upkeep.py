"""What a cluster needs after months: limits that warn, things that can leave, and backups that can be tried."""

import random
import urllib.request
from contextlib import ExitStack
from pathlib import Path

from changes.session import HERE, NodeTest, add_people
from harness import Client, Node, free_address, spawn, wait_for

ALERTS = Path("nodes/deploy/monitoring/alerts.yml").resolve()


class Upkeep(NodeTest):
    def metrics(self):
        lines = self.node.get("/metrics").splitlines()
        return dict(line.rsplit(" ", 1) for line in lines if not line.startswith("#"))

    def test_a_limit_warns_in_doctor_and_in_prometheus(self):
        node = self.node
        for number in range(52):
            node.call(
                "WebhookService/CreateWebhook",
                {
                    "webhook": {
                        "name": f"{HERE}/webhooks/w{number}",
                        "url": "http://127.0.0.1:9/",
                        "events": ["digest"],
                        "flags": ["none"],
                    }
                },
            )
        checks = node.call("AdministrationService/GetNodeHealth", {})["checks"]
        series = self.metrics()
        self.assertEqual(
            [own["name"] for own in checks if f'featureops_check_failing{{check="{own["name"]}"}}' not in series], []
        )
        self.assertEqual(
            [own["detail"] for own in checks if own["name"] == "limits" and not own["ok"]], ["52 of 64 webhooks"]
        )
        self.assertGreater(int(series["featureops_disk_free_bytes"]), 0)
        stack, address = self.enterContext(ExitStack()), free_address()
        Path(node.folder, "prometheus.yml").write_text(
            f"global: {{scrape_interval: 1s, evaluation_interval: 1s}}\nrule_files: [{ALERTS}]\n"
            f"scrape_configs: [{{job_name: flags, static_configs: [{{targets: ['{node.address}']}}]}}]\n"
        )
        options = [f"--web.listen-address={address}", "--storage.tsdb.path=tsdb", "--config.file=prometheus.yml"]
        spawn(stack, ["prometheus", *options, "--log.level=error"], node.folder)

        def has_alerts():
            try:
                with urllib.request.urlopen(f"http://{address}/api/v1/alerts") as response:
                    text = response.read().decode()
            except OSError:
                return False
            return "The check 'limits' fails" in text and "FeatureOpsNoBackup" in text

        wait_for("the alerts", has_alerts)

    def test_doctor_warns_before_the_files_of_a_running_experiment_go(self):
        node, rng = self.node, random.Random(1)
        node.run("history set --on")
        node.run("flag create banner")
        node.run("experiment run banner --metric order")
        rows = (f"{rng.getrandbits(64)},order,{rng.random()}\n" for _ in range(80_000))
        Path(node.folder, "orders.csv").write_text("unit,metric,value\n" + "".join(rows))
        node.attempt(f"outcome send --file {node.folder}/orders.csv")
        node.run("history flush")

        def check():
            checks = node.call("AdministrationService/GetNodeHealth", {})["checks"]
            return next(own for own in checks if own["name"] == "history size")

        self.assertTrue(check()["ok"])
        size = sum(own.stat().st_size for own in Path(node.folder).rglob("*.parquet"))
        node.call("HistoryService/SetHistory", {"settings": {"enabled": True, "maxBytes": int(size / 0.9)}})
        self.assertFalse(check()["ok"])
        self.assertIn("the running experiment banner", check()["detail"])

    def test_a_drill_from_a_backup_tokens_file_leaves_the_store_and_the_webhooks_alone(self):
        node, store = self.node, Path(self.node.folder, "store")
        store.mkdir()
        add_people(node, nightly="backup")
        for line in (
            f"history set --on --url {store}",
            "metric set order --kind count",
            "webhook create ops --url http://127.0.0.1:9/ --event digest --flag none",
        ):
            node.run(line)
        Path(node.folder, "orders.csv").write_text("unit,metric\nu,order\n")
        node.attempt(f"outcome send --file {node.folder}/orders.csv")
        node.run("history flush")

        def stored():
            return sorted(store.iterdir()), {own: own.read_bytes() for own in store.rglob("*.parquet")}

        before = stored()
        self.assertTrue(before[1])
        node.refused("flag list", "nightly")
        for name, options in (("whole", ""), ("bare", "--with-history=false")):
            node.run(f"backup create {node.folder}/{name}.fobackup {options}", "nightly")
            Client().run(f"restore {node.folder}/{name}.fobackup --data {node.folder}/{name} --drill")
            drill = Node(self.enterContext(ExitStack()), "--data", name, folder=node.folder).start(wait=False)
            drill.tokens = node.tokens
            drill.run("history flush", attempts=120)
            self.assertNotIn("127.0.0.1:9", drill.attempt("webhook list").stdout)
            drill.run("unit erase --key u")
            self.assertNotIn(str(store), drill.attempt("history check").stdout + drill.attempt("history status").stdout)
        self.assertEqual(stored(), before)
