"""Exposures that arrive 90 seconds late, when the ledger has given up on the earlier events."""

import time
from contextlib import ExitStack

from history import test_results
from history.calls import event, exposure, send_events, start_node
from history.surfaces import cell

DELAY_SECONDS = 90


class LateExposures(test_results.OneNode):
    def test_the_history_counts_their_events_and_the_ledger_withholds_its_verdict(self) -> None:
        with_history, without = self.node, start_node(self.enterContext(ExitStack()))
        without.run("history set --off")
        for self.node in (with_history, without):
            self.start("pay", "--kind proportion", "--min-duration 0s")
        seen = time.time()
        users = [(f"user-{n}", "ab"[n % 2]) for n in range(4_000)]
        # A fifth of each variant buys, but on b more of them buy at once.
        buyers = [(user, n < (600 if variant == "b" else 100)) for n, (user, variant) in enumerate(users[:800])]
        for is_prompt, wait in ((True, DELAY_SECONDS - 10), (False, 10)):
            for node in (with_history, without):
                send_events(node, events=[event("pay", user, time.time()) for user, own in buyers if own == is_prompt])
            time.sleep(wait)
        for node in (with_history, without):
            send_events(node, [exposure(user, variant, seen, "pay") for user, variant in users])

        result = without.read("experiment analyze pay")["result"]
        self.assert_reads(result, "BLOCKED", "blocked")
        self.assertTrue(any(own.get("blocks") and "exposure" in own["text"] for own in result["warnings"]), result)
        result = with_history.read("experiment analyze pay")["result"]
        self.assertEqual([cell(result, "pay", variant)["mean"] for variant in "ab"], [0.2, 0.2])
        self.assertEqual((result["reading"], result.get("warnings")), ("INCONCLUSIVE", None))
