"""The history on a full disk and on S3. Needs user namespaces and moto."""

import os
import random
import sys
import urllib.request
from contextlib import suppress

from harness import free_address, spawn, wait_for
from history.calls import (
    NodeTest,
    event,
    exposure,
    gaps,
    history_files,
    kill_and_restart,
    live_totals,
    query_experiment,
    send_events,
    start_experiment,
    start_node,
    totals,
)

ORDER = "Order Completed"
SMALL_DISK = """mkdir -p small && mount -t tmpfs -o size=256k small small && exec "$@" """


class Outages(NodeTest):
    def test_events_that_do_not_fit_wait_for_another_folder(self):
        node, rng = self.node, random.Random(1)
        kill_and_restart(node, prefix=["unshare", "--map-root-user", "--mount", "sh", "-c", SMALL_DISK, "sh"])
        node.run(f"history set --url {node.folder}/small")
        start_experiment(node, "--primary-metric orders")
        send_events(node, [exposure("u", "a"), exposure("v", "b")])
        node.run("history flush")
        orders = [event(ORDER, "u", value=rng.random(), weight=rng.random()) for _ in range(20_000)]
        self.assertEqual(send_events(node, events=orders), {"COUNTED": 20_000})
        self.assertIn("events wait", node.refused("history flush"))
        wait_for("the fault", lambda: "nearly full" in node.read("history status").get("problem", ""))
        self.assertEqual(live_totals(node), [(1, 20_000), (1, 0)])

        node.run(f"history set --url {node.folder}/large")
        self.assertEqual(node.read("history status")["events"], "20000")
        self.assertEqual(gaps(query_experiment(node)), "")
        self.assertIn("featureops_history_lost_total 0", node.get("/metrics"))

    def test_s3_keeps_queries_and_erases(self):
        address = free_address()
        spawn(self.stack, [sys.executable, "-m", "moto.server", "-H", "127.0.0.1", "-p", address.split(":")[1]], ".")

        def create_bucket():
            with suppress(OSError):
                return urllib.request.urlopen(urllib.request.Request(f"http://{address}/data", method="PUT")).status

        wait_for("the bucket", create_bucket)
        os.environ |= {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_REGION": "us-east-1"}
        node = start_node(self.stack, "--set", f"warehouse.endpoint=http://{address}")
        node.run("history set --url s3://data/history")
        node.run(f"metric set orders --event '{ORDER}' --kind count")
        start_experiment(node, "--primary-metric orders")
        send_events(node, [exposure("u", "a"), exposure("v", "b")], [event(ORDER, "u"), event(ORDER, "v")])
        node.run("history flush")
        self.assertEqual((totals(query_experiment(node)), history_files(node)), ([(1, 1), (1, 1)], []))
        node.run("unit erase --key u")
        node.run("history flush")
        result = query_experiment(node)
        self.assertEqual((totals(result), result["complete"]), ([(0, 0), (1, 1)], True))
