"""An experiment whose links outgrow their budget goes on with a sample of its users."""

import chdb
import duckdb

from history.calls import (
    NodeTest,
    error_of,
    event,
    exposure,
    kill_and_restart,
    live_totals,
    notes,
    query_experiment,
    send_events,
    start_experiment,
    totals,
)

ORDER = "Order Completed"
VISITORS = 1_600


class Growth(NodeTest):
    def sign_in(self, key="test"):
        """Each visitor signs in with an order. Those of variant b order again later, under their user id alone."""
        for start in range(0, VISITORS, 200):
            visitors = range(start, start + 200)
            send_events(
                self.node,
                [exposure(f"visitor-{n}", "ab"[n % 2], experiment=key) for n in visitors],
                [event(ORDER, f"user-{n}", anonymousId=f"visitor-{n}") for n in visitors],
            )
        send_events(self.node, events=[event(ORDER, f"user-{n}") for n in range(1, VISITORS, 2)])

    def assert_sampled(self, one_in):
        result = query_experiment(self.node)
        (a, a_orders), (b, b_orders) = totals(result)
        self.assertEqual((a_orders, b_orders), (a, 2 * b))
        self.assertAlmostEqual((a + b) * one_in / VISITORS, 1, delta=0.35)
        self.assertEqual(live_totals(self.node), totals(result))
        self.assertIn(f"1 in {one_in} ", notes(result)["sampled"])
        self.assertNotIn("lost_links", notes(result))
        self.assertTrue(result["complete"])
        return [a, b]

    def test_links_are_thinned_with_their_users(self):
        node = self.node
        node.run("budget set --experiment-links 600")
        start_experiment(node, "--primary-metric orders")
        self.sign_in()
        users = self.assert_sampled(8)
        kill_and_restart(node)
        self.assertEqual(self.assert_sampled(8), users)
        engines = {"duckdb": lambda sql: duckdb.sql(sql).df(), "clickhouse": lambda sql: chdb.query(sql, "DataFrame")}
        for dialect, run in engines.items():
            table = run(node.run(f"experiment query test --sql {dialect}"))
            self.assertEqual((list(table["users"]), list(table["mean"])), (users, [1, 2]), dialect)

    def test_the_total_budget_thins_too(self):
        self.node.run("budget set --links 1100")
        start_experiment(self.node, "--primary-metric orders")
        self.sign_in()
        self.assert_sampled(4)

    def test_a_budget_below_the_links_needs_consent(self):
        start_experiment(self.node, "--primary-metric orders")
        self.sign_in()
        self.assertNotIn("sampled", notes(query_experiment(self.node)))
        self.assertIn("experiment_links", error_of(self.node, "budget set --experiment-links 2400").replace("-", "_"))
        self.node.run("budget set --experiment-links 2400 --thin")
        self.assert_sampled(2)
