"""Sign-ins, accounts, event definitions and Segment's libraries."""

import itertools
import os
import subprocess
import time
from datetime import datetime
from pathlib import Path

import duckdb
from segment.analytics import Client

from harness import wait_for
from history.calls import (
    NodeTest,
    event,
    exposure,
    kill_and_restart,
    live_totals,
    notes,
    query_experiment,
    send_events,
    served_variant,
    stamp,
    start_experiment,
    totals,
)

ORDER = "Order Completed"


class Identity(NodeTest):
    def assert_counts(self, expected):
        self.assertEqual(live_totals(self.node), expected)
        result = query_experiment(self.node)
        self.assertEqual(totals(result), expected)
        self.assertTrue(result["agreesWithLedger"], notes(result))

    def wait_for_users(self, count):
        wait_for("the exposures", lambda: sum(users for users, _ in live_totals(self.node)) >= count)

    def test_variant_and_orders_follow_a_sign_in_and_a_restart(self):
        node = self.node
        start_experiment(node, "--primary-metric orders")
        seen = [served_variant(node, f"visitor-{n}") for n in range(60)]
        self.assertEqual([served_variant(node, f"user-{n}", anonymousId=f"visitor-{n}") for n in range(60)], seen)
        self.wait_for_users(60)
        send_events(node, events=[event(ORDER, f"user-{n}") for n in range(60)])
        expected = [(seen.count(arm), seen.count(arm)) for arm in "ab"]
        wait_for("the links", lambda: live_totals(node) == expected)
        kill_and_restart(node)
        self.assertEqual([served_variant(node, f"user-{n}") for n in range(60)], seen)
        self.assert_counts(expected)

    def test_an_order_with_the_visits_receipt_and_a_link_counts_once(self):
        node = self.node
        start_experiment(node, "--primary-metric orders")
        visit = {"environment": "production", "flag": "test"}
        seen = [
            node.call("EvaluationService/Evaluate", visit | {"context": {"targetingKey": f"visitor-{n}"}})
            for n in range(80)
        ]
        self.wait_for_users(80)
        orders = [
            event(ORDER, f"user-{n}", anonymousId=f"visitor-{n}") | {"receipt": answer["receipt"]}
            for n, answer in enumerate(seen)
        ]
        self.assertEqual(send_events(node, events=orders), {"COUNTED": 80})
        variants = [answer["variant"] for answer in seen]
        self.assert_counts([(variants.count(arm), variants.count(arm)) for arm in "ab"])

    def test_accounts_are_randomized_and_users_measured(self):
        node = self.node
        start_experiment(node, "--primary-metric orders --randomize-by accountId")
        seen = [
            {served_variant(node, f"user-{team}-{n}", accountId=f"team-{team}") for n in range(3)} for team in range(20)
        ]
        self.assertEqual({len(variants) for variants in seen}, {1})
        self.wait_for_users(20)
        send_events(node, events=[event(ORDER, f"user-{team}-{n}") for team in range(20) for n in range(3)])
        expected = [(seen.count({arm}), 3 * seen.count({arm})) for arm in "ab"]
        wait_for("the members", lambda: live_totals(node) == expected)
        self.assert_counts(expected)
        self.assertEqual(totals(query_experiment(node, "--per-user")), [(orders, orders) for _, orders in expected])

    def test_sql_follows_a_loaded_link_that_continues_a_sign_in(self):
        node, at = self.node, int(time.time()) - 30
        start_experiment(node, "--primary-metric orders")
        visits = [exposure("laptop-a", "a", at), exposure("laptop-b", "b", at)]
        sign_ins = [event("sign-in", "ada", anonymousId="laptop-a"), event("sign-in", "bob", anonymousId="phone-b")]
        send_events(node, visits, sign_ins)

        # Ada's phone is linked only by a row, and so is Bob's laptop.
        ids = ("ada,phone-a", ",phone-a", "bob,laptop-b", ",phone-b", ",phone-b", ",stranger")
        rows = [f"{number},{row},{stamp(at + 5)}" for number, row in enumerate(ids)]
        table = Path(node.folder, "orders.csv")
        table.write_text("\n".join(["id,user_id,anonymous_id,time", *rows]))
        node.run(f"event load {table} --event '{ORDER}' --replace --from {stamp(at - 60)} --until now")
        node.run("history flush")

        self.assertEqual(totals(query_experiment(node)), [(1, 2), (1, 3)])
        sql = query_experiment(node, "--sql duckdb")["sql"].rstrip().rstrip(";")
        sums = duckdb.sql(f"select users, sum_y from ({sql}) order by variant").fetchall()
        self.assertEqual(sums, [(1, 2), (1, 3)])

    def test_a_replaced_link_counts_however_old_its_row_is(self) -> None:
        node, now = self.node, int(time.time())
        table = Path(node.folder, "sign-ins.csv")

        def load_sign_in(device: str) -> None:
            table.write_text(f"id,user_id,anonymous_id,time\n1,ada,{device},{stamp(now - 40 * 86_400)}")
            period = f"--from {stamp(now - 41 * 86_400)} --until {stamp(now - 39 * 86_400)}"
            node.run(f"event load {table} --event sign-in --keep-unmatched --replace {period}")
            node.run("history flush")

        # The first row is in a file of its own, without any event of the experiment's time.
        load_sign_in("laptop-a")
        start_experiment(node, "--primary-metric orders")
        send_events(node, [exposure("laptop-a", "a"), exposure("laptop-b", "b")], [event(ORDER, "ada")])
        node.run("history flush")

        def assert_orders(expected: list[tuple[int, int]]) -> None:
            self.assertEqual(totals(query_experiment(node)), expected)
            sql = query_experiment(node, "--sql duckdb")["sql"].rstrip().rstrip(";")
            self.assertEqual(duckdb.sql(f"select users, sum_y from ({sql}) order by variant").fetchall(), expected)

        assert_orders([(1, 1), (1, 0)])
        load_sign_in("laptop-b")
        assert_orders([(1, 0), (1, 1)])

    def test_a_link_cycle_counts_each_order_once(self):
        start_experiment(self.node, "--primary-metric orders")
        cycle = [event(ORDER, user, anonymousId=device) for device, user in ("xy", "yz", "zx")]
        send_events(self.node, [exposure("x", "a"), exposure("other", "b")], cycle)
        (_, orders), control = live_totals(self.node)
        self.assertIn(orders, (2, 3))
        self.assertEqual(control, (1, 0))
        self.assert_counts([(1, orders), control])

    def test_one_device_does_not_take_ten_thousand_users_along(self):
        node, users = self.node, [f"user-{n}" for n in range(10_000)]
        start_experiment(node, "--primary-metric orders")
        send_events(
            node,
            [exposure("kiosk", "a"), exposure("other", "b")],
            [event("sign-in", u, anonymousId="kiosk") for u in users],
        )
        send_events(node, events=[event(ORDER, user) for user in users])
        self.assert_counts([(1, 1), (1, 0)])
        self.assertIn("shared_devices", node.run("experiment analyze test -o json"))

    def test_an_order_just_before_the_exposure_does_not_count(self):
        start_experiment(self.node, "--primary-metric orders")
        at = int(time.time()) // 60 * 60 - 30
        orders = [event(ORDER, "early", at - 2), event(ORDER, "late", at + 2)]
        verdicts = send_events(self.node, [exposure("early", "a", at), exposure("late", "b", at)], orders)
        self.assertEqual(verdicts["BEFORE_EXPOSURE"], 1)
        self.assert_counts([(1, 0), (1, 1)])

    def test_missing_and_mixed_values_are_reported_and_never_count_as_one(self):
        node = self.node
        node.run(f"metric set revenue --event '{ORDER}' --value total")
        start_experiment(node, "--primary-metric revenue --secondary-metric orders")
        orders = [event(ORDER, "u", total=total) for total in (10, "2.5", "free", [1], None)] + [event("typo", "u")]
        self.assertEqual(send_events(node, [exposure("u", "a"), exposure("v", "b")], orders)["MISSING_VALUE"], 3)
        self.assert_counts([(1, 12.5), (1, 0)])
        self.assertIn("missing_values", notes(query_experiment(node)))
        self.assertEqual(totals(query_experiment(node, "--metric orders"))[0], (1, 5))
        listed = {one["name"]: one for one in node.read("event list")["events"]}
        self.assertEqual([one["verdict"] for one in listed["typo"]["reasons"]], ["UNKNOWN_METRIC"])
        self.assertEqual((listed[ORDER]["received"], sorted(listed[ORDER]["metrics"])), ("5", ["orders", "revenue"]))
        self.assertIn("missing value", node.run("event tail"))

    def test_a_holdout_is_compared_with_everyone_else(self):
        node = self.node
        node.run("holdout set quarter --share 30% --everywhere true")
        start_experiment(node, "--primary-metric orders")
        users = [f"user-{n}" for n in range(100)]
        for user in users:
            served_variant(node, user)

        def counted():
            return totals(node.read("holdout query quarter --metric orders"))

        wait_for("the evaluations", lambda: sum(count for count, _ in counted()) == len(users))
        send_events(node, events=[event(ORDER, user) for user in users])
        enrolled = sum(count for count, _ in live_totals(node))
        self.assertEqual(counted(), [(100 - enrolled, 100 - enrolled), (enrolled, enrolled)])

    def test_a_holdout_is_measured_from_the_ship(self):
        node = self.node
        node.run("holdout set quarter --share 30% --everywhere true")
        start_experiment(node, "--primary-metric orders")
        users = [f"user-{n}" for n in range(100)]

        def counted(options=""):
            return totals(node.read(f"holdout query quarter --metric orders {options}"))

        for user in users:
            served_variant(node, user)
        wait_for("the evaluations", lambda: sum(count for count, _ in counted()) == len(users))
        sent = time.time()
        send_events(node, events=[event(ORDER, user, sent) for user in users])
        # The ship and the exposures get the cluster's time, which lags on a busy machine.
        clocks = (node.read(f"segment set clock-{n}")["updateTime"] for n in itertools.count())
        wait_for("the cluster's time", lambda: datetime.fromisoformat(next(clocks)).timestamp() > sent + 1)
        node.run("experiment stop test --ship b")
        shipped = [user for user in users[:80] if served_variant(node, user) == "b"]
        send_events(node, events=[event(ORDER, user) for user in shipped[:20]])
        expected = [(80 - len(shipped), 0), (len(shipped), 20)]
        wait_for("the users after the ship", lambda: counted() == expected)
        self.assertEqual(sum(count for count, _ in counted("--phase 1")), len(users))

    def test_a_holdout_leaves_out_earlier_experiments_and_measures_whole_accounts(self):
        node, teams = self.node, [f"team-{n}" for n in range(50)]
        start_experiment(node, "--primary-metric orders", "earlier")
        send_events(node, [exposure(f"early-{n}", "ab"[n % 2], experiment="earlier") for n in range(40)])
        node.run("experiment stop earlier --ship b")
        node.wait_for_tick()
        node.run("holdout set quarter --share 30% --everywhere true")
        query = "holdout query quarter --metric orders"
        with self.assertRaisesRegex(RuntimeError, "no experiment has run"):
            node.run(query)
        start_experiment(node, "--primary-metric orders --randomize-by accountId")

        def variants_of_teams():
            names = ("ada", "bob")
            return [{served_variant(node, f"{name}-{team}", accountId=team) for name in names} for team in teams]

        before = variants_of_teams()
        wait_for("the accounts", lambda: sum(count for count, _ in totals(node.read(query))) == len(teams))
        (held_out, _), _ = totals(node.read(query))
        node.run("experiment stop test --ship b")
        after = variants_of_teams()
        self.assertEqual({len(variants) for variants in before + after}, {1})
        self.assertEqual(after.count({"a"}), held_out)

        shipped = [team for team, variants in zip(teams, after, strict=True) if variants == {"b"}]
        send_events(node, events=[event(ORDER, f"{user}-{team}") for team in shipped[:10] for user in ("ada", "bob")])
        expected = [(held_out, 0), (len(shipped), 20)]
        wait_for("the accounts after the ship", lambda: totals(node.read(query)) == expected)
        self.assertIn("holdout_unit", notes(node.read(query)))

    def test_a_holdout_reads_a_tables_accounts_before_a_ship(self):
        node, teams = self.node, [f"{n:03}" for n in range(30)]
        node.run("holdout set quarter --share 30% --everywhere true")
        start_experiment(node, "--primary-metric orders --randomize-by accountId")
        for team in teams:
            served_variant(node, f"ada-{team}", accountId=team)
        query = "holdout query quarter --metric orders"
        wait_for("the accounts", lambda: sum(count for count, _ in totals(node.read(query))) == len(teams))

        table = Path(node.folder, "orders.csv")
        rows = [f"billing-{team},{team},{stamp(time.time() + 1)}" for team in teams]
        table.write_text("\n".join(["user_id,account_id,time", *rows]))
        expected = [(count, count) for count, _ in totals(node.read(query))]
        wait_for("the table's rows", lambda: totals(node.read(f"{query} --events {table}")) == expected)

    def test_segments_official_libraries(self):
        node, url, errors = self.node, f"http://{self.node.address}", []
        node.run(f"metric set revenue --event '{ORDER}' --value total")
        start_experiment(node, "--primary-metric revenue")
        send_events(node, [exposure("visitor-1", "a"), exposure("visitor-2", "b")])
        client = Client("any", host=url, gzip=True, on_error=lambda error, _: errors.append(error))
        client.alias("visitor-1", "python-user")
        client.screen("python-user", name="Cart")
        for message_id in ("one", "one", "two"):
            client.track("python-user", ORDER, {"total": 20}, message_id=message_id)
        client.shutdown()
        self.assertEqual(errors, [])
        subprocess.run(["node", "segment.mjs", url, "any"], cwd=os.environ["SEGMENT_FOLDER"], check=True)
        self.assert_counts([(1, 40), (1, 14)])
        large = {"userId": "python-user", "event": ORDER, "properties": {"text": "x" * 33_000}}
        self.assertEqual(node.post("/v1/track", large)[0], 400)
