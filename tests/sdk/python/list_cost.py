"""Measures what a list of 100,000 users costs a provider: memory, time per evaluation, and bytes for one more user.

Usage: python -m sdk.python.list_cost, with the variables of the tests.
"""

import json
import statistics
import tempfile
import time
from pathlib import Path

from harness import wait_for_value
from sdk.python.node_test import NodeTest
from sdk.python.worker_process import LANGUAGES, Worker

USERS = 100_000
CHUNK = 10_000
ROUNDS = 31


def add(shop: NodeTest, users: list[str]) -> None:
    name = "environments/production/segments/full"
    shop.post("/featureops.v1.SegmentService/UpdateSegmentUnits", {"name": name, "add": users})


def started(shop: NodeTest, language: str, url: str, file: Path) -> Worker:
    worker = Worker(language, url, shop.token, file)
    shop.addCleanup(worker.stop)
    worker.read("in process", [("full", {"targetingKey": "first"})])
    # Node.js needs some tens of megabytes for a moment, while it compiles its HTTP parser.
    time.sleep(10)
    return worker


def time_ratio(worker: Worker) -> float:
    """The median, over rounds that read a flag with the list and the same flag with an empty one."""

    def seconds(flag: str) -> float:
        cases = [(flag, {"targetingKey": f"user-{97 * number}"}) for number in range(2_000)]
        return float(worker.ask({"time": cases}))

    return statistics.median(seconds("full") / seconds("empty") for _ in range(ROUNDS))


def main(shop: NodeTest) -> None:
    for name in ("empty", "full"):
        shop.node.read(f"segment set {name}")
        variants = "--type string --variant a=a --variant b=b --default a --safe a"
        shop.node.read(f"flag set {name} {variants} --rule 'in-segment({name}) -> a' --rule 'always -> b'")
    file = Path(shop.enterContext(tempfile.TemporaryDirectory()), "flags.json")
    file.write_text(json.dumps(shop.node.read("flag export --for-tests")))
    without_list = {language: started(shop, language, shop.url, file).resident_megabytes() for language in LANGUAGES}

    for first in range(0, USERS, CHUNK):
        add(shop, [f"user-{number}" for number in range(first, first + CHUNK)])
    for language in LANGUAGES:
        link = shop.relay()
        worker = started(shop, language, link.url, file)
        megabytes = worker.resident_megabytes() - without_list[language]

        # Right after a status, so that the count has no other.
        time.sleep(3)
        before = link.received
        wait_for_value(lambda: link.received > before, True)  # noqa: B023 - It is called at once.
        before = link.received
        add(shop, [language])
        time.sleep(1)
        sent = link.received - before
        assert worker.read("in process", [("full", {"targetingKey": language})])[0][0] == "a"
        print(
            f"{language}: {megabytes:.1f} MB more, {time_ratio(worker):.2f} times the time, {sent} bytes for one user"
        )


if __name__ == "__main__":
    NodeTest.setUpClass()
    node = NodeTest()
    try:
        main(node)
    finally:
        node.doCleanups()
        NodeTest.doClassCleanups()
