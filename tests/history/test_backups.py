"""Backups with the history's files, and erasure from the warehouse export."""

import itertools
import json
import random
import shutil
import time
from pathlib import Path

import duckdb

from harness import Node, free_address, wait_for
from history.calls import (
    NodeTest,
    error_of,
    event,
    exposure,
    history_files,
    kill_and_restart,
    live_totals,
    query_experiment,
    send_events,
    stamp,
    start_and_flush,
    start_experiment,
    totals,
)

ORDER = "Order Completed"
UNIT = Path("nodes/deploy/systemd/featureops-backup@.service")


def replace_machine(node: Node, backup: Path, options: str = "", lost: tuple[Path, ...] = ()) -> str:
    """Loses the data folder, restores it, and returns what the restore said."""
    data = node.folder / "data"
    node.kill()
    for folder in (data, *lost):
        shutil.rmtree(folder)
    said = node.run(f"restore {backup} --data {data} {options}")
    node.move_to(free_address())
    start_and_flush(node)
    return said


class Backups(NodeTest):
    def setUp(self) -> None:
        super().setUp()
        self.backup = Path(self.node.folder, "one.fobackup")
        start_experiment(self.node, "--primary-metric orders")
        send_events(self.node, [exposure("u", "a"), exposure("v", "b")], [event(ORDER, "u"), event(ORDER, "v")])
        self.node.run("history flush")

    def test_the_nightly_job_brings_back_files_and_buffer(self) -> None:
        node, rng = self.node, random.Random(1)
        send_events(node, events=[event(ORDER, "u", value=rng.random(), weight=rng.random()) for _ in range(15_000)])
        node.run("history flush")
        send_events(node, [exposure("w", "b")], [event(ORDER, "w")])
        before, files = query_experiment(node), {path: path.read_bytes() for path in history_files(node)}
        self.assertGreater(max(map(len, files.values())), 256 << 10, "one file takes several frames")
        (command,) = (line for line in UNIT.read_text().splitlines() if line.startswith("ExecStart="))
        node.run(command.split(" ", 1)[1].replace("/var/lib/featureops-backups", str(self.backup)))
        self.assertEqual(node.read(f"backup verify {self.backup}")["tail"]["history"]["files"], str(len(files)))
        replace_machine(node, self.backup)
        self.assertEqual({path: path.read_bytes() for path in files}, files)
        after = query_experiment(node)
        self.assertEqual(totals(after), [(1, 15_001), (2, 2)])
        self.assertEqual(after["rows"], before["rows"])
        self.assertEqual(["restored from a backup" in gap["text"] for gap in after["gaps"]], [True])

    def test_a_result_from_replacing_loads_outlives_a_restore(self) -> None:
        node, start = self.node, int(time.time()) - 7_200
        node.run("metric set revenue --event paid --value total")
        start_experiment(node, "--primary-metric revenue", key="price")
        send_events(node, [exposure("u", "a", experiment="price"), exposure("v", "b", experiment="price")])
        table, paid = Path(node.folder, "paid.csv"), stamp(int(time.time()) + 1)

        def result_after_load(total: int) -> tuple[list[int], dict[str, bool]]:
            table.write_text(f"id,user_id,time,total\n1,u,{paid},10\n2,v,{paid},{total}")
            node.run(f"event load {table} --event paid --replace --from {stamp(start)} --until now --settles 0s")
            result = node.read("experiment analyze price")["result"]
            warnings = {warning["id"]: warning.get("blocks", False) for warning in result.get("warnings", [])}
            return [cell.get("total", 0) for cell in result["metrics"][0].get("cells", [])], warnings

        time.sleep(3)
        self.assertEqual(result_after_load(20), ([10, 20], {}))
        node.run(f"backup create {self.backup}")
        replace_machine(node, self.backup)
        node.run("experiment analyze price")
        self.assertEqual(result_after_load(30), ([10, 30], {"restored": False}))

    def test_an_encrypted_backup_outlives_a_shared_folder(self) -> None:
        node, shared, secret = self.node, Path(self.node.folder, "shared"), Path(self.node.folder, "secret")
        secret.write_text("two words")
        node.run(f"history set --url {shared}")
        send_events(node, events=[event(ORDER, "v")])
        node.run("history flush")
        node.run(f"backup create {self.backup} --passphrase-file {secret}")
        self.assertNotIn(b"PAR1", self.backup.read_bytes())
        replace_machine(node, self.backup, f"--passphrase-file {secret}", lost=(shared,))
        self.assertEqual(totals(query_experiment(node)), [(1, 1), (1, 2)])
        node.run("unit erase --key v")
        node.run("history flush")
        self.assertEqual(totals(query_experiment(node)), [(1, 1), (0, 0)])

    def test_a_missing_or_damaged_file_is_named_everywhere(self) -> None:
        node, (missing,), (damaged,) = (
            self.node,
            history_files(self.node, "events"),
            history_files(self.node, "exposures"),
        )
        missing.unlink()
        damaged.write_bytes(damaged.read_bytes().replace(b"production", b"PRODUCTION", 1))
        refusal = node.refused(f"backup create {self.backup}")
        self.assertRegex(refusal, rf"events/\S+/{missing.name} is missing.*exposures/\S+ is damaged")
        self.assertIn("lacks 2", node.run(f"backup list {node.folder}"))
        self.assertIn("INCOMPLETE", replace_machine(node, self.backup))
        self.assertRegex(error_of(node, "experiment query test"), f"restored from a backup.*{damaged.name}")

    def test_a_backup_without_the_history_says_so(self) -> None:
        self.assertIn("files are not included", self.node.run(f"backup create {self.backup} --with-history=false"))
        self.assertNotIn(b"PAR1", self.backup.read_bytes())
        self.assertIn("no history files", replace_machine(self.node, self.backup))

    def test_a_changed_backup_restores_nothing(self) -> None:
        node, target = self.node, Path(self.node.folder, "other")
        node.run(f"backup create {self.backup}")
        self.backup.write_bytes(self.backup.read_bytes().replace(b"PAR1", b"PAR2", 1))
        with self.assertRaisesRegex(RuntimeError, "checksum"):
            node.run(f"restore {self.backup} --data {target}")
        self.assertFalse(target.exists())


class Export(NodeTest):
    def setUp(self) -> None:
        super().setUp()
        self.node.settings = {"warehouse.url": "export", "warehouse.interval_seconds": 1}
        kill_and_restart(self.node)
        wait_for("the export", lambda: self.status().get("healthy"))
        self.folder = Path(self.node.folder, "export")
        start_experiment(self.node, "--primary-metric orders")
        send_events(self.node, [exposure("u", "a"), exposure("v", "b")], [event(ORDER, "u"), event(ORDER, "v")])
        self.settle()
        self.erased = int(self.node.read("unit hash u")["units"][0]["userHash"])

    def test_a_load_does_not_export_an_erased_user_again(self) -> None:
        path, then = Path(self.node.folder, "users.csv"), int(time.time()) - 9000
        path.write_text(f"user_id,time,variant\nu,{then},control\nv,{then},new\n")
        self.node.run("unit erase --key u")
        self.node.run(f"exposure load {path} --experiment old --metric orders")
        self.settle()
        self.assertEqual(self.count("exposures"), 0)

    def test_rows_that_a_later_load_may_replace_stay_out(self) -> None:
        path, now = Path(self.node.folder, "users.csv"), int(time.time())
        path.write_text(f"user_id,time,variant\nx,{now - 9000},control\ny,{now - 9000},new\n")
        before = self.rows("true")
        self.node.run(
            f"exposure load {path} --experiment old --metric orders --replace --from {now - 9999} --until now"
        )
        self.settle()
        self.assertEqual(self.rows("true"), before)

    def status(self) -> dict[str, object]:
        (status,) = self.node.call("ConnectorService/ListConnectors", {})["connectors"]
        return status

    def settle(self) -> None:
        wait_for("the files", lambda: (self.status()["lagRecords"], self.status()["pendingErasures"]) == ("0", "0"))

    def rows(self, condition: str) -> list[object]:
        """The columns and the rows of both tables."""
        tables = (f"'{self.folder}/{table}/*/*-*.parquet'" for table in ("exposures", "outcomes"))
        found = (duckdb.sql(f"FROM {table} WHERE {condition} ORDER BY log_position, log_index") for table in tables)
        return [(one.columns, one.types, one.select("COLUMNS(*)::VARCHAR").fetchall()) for one in found]

    def count(self, table: str = "outcomes") -> int:
        query = f"SELECT count(*) FROM '{self.folder}/{table}/*/*-*.parquet' WHERE user_hash = {self.erased}"
        return duckdb.execute(query).fetchall()[0][0]

    def test_an_erasure_reaches_files_and_buffer_and_nothing_else(self) -> None:
        node, others = self.node, self.rows(f"user_hash != {self.erased}")
        first = next(self.folder.glob("outcomes/*/*.parquet"))
        leftover = Path(shutil.copy(first, f"{first}#1"))
        node.run("unit erase --key u --dry-run")
        self.assertEqual((self.count(), self.status()["pendingErasures"]), (1, "0"))
        send_events(node, events=[event(ORDER, "u")])
        self.assertIn("export's files are being rewritten", node.run("unit erase --key u"))
        kill_and_restart(node)
        self.settle()
        self.assertEqual((self.rows("true"), leftover.exists()), (others, False))

    def test_both_stores_erase_every_device_and_earlier_id(self) -> None:
        node, gone = self.node, ["phone", "tablet", "first", "second", "third"]
        send_events(node, [exposure("phone", "a"), exposure("other", "a")])
        messages = [{"type": "track", "event": ORDER, "anonymousId": one} for one in ("phone", "tablet", "other")]
        for device, user in (("phone", "first"), ("tablet", "first"), ("other", "stays")):
            messages.append({"type": "identify", "anonymousId": device, "userId": user})
        chain = ["first", *(f"former-{n}" for n in range(40)), "second", "third"]
        gone += chain[1:-2]
        for earlier, user in itertools.pairwise(chain):
            messages.append({"type": "alias", "previousId": earlier, "userId": user})
        messages += [{"type": "track", "event": ORDER, "userId": user} for user in (*gone[2:], "stays")]
        self.assertEqual(node.post("/v1/batch", {"batch": messages})[0], 200)
        node.run("history flush")
        self.settle()
        hashes = ", ".join(own["userHash"] for own in node.read(f"unit hash {' '.join(gone)}")["units"])
        others = self.rows(f"user_hash NOT IN ({hashes})")
        self.assertEqual(len(self.rows(f"user_hash IN ({hashes})")[1][2]), len(gone))
        node.run("segment set early")
        node.run("segment add early --unit phone --unit other")
        node.run("unit erase --key third")
        self.assertEqual(node.read("segment get early")["unitCount"], "1")
        node.run("history flush")
        self.settle()
        self.assertEqual(self.rows("true"), others)
        paths = list(map(str, history_files(node)))
        kept = f"FROM read_parquet({paths}, union_by_name = true) WHERE user_hash IN ({hashes})"
        self.assertEqual(duckdb.sql(kept).fetchall(), [])
        self.assertEqual((live_totals(node), totals(query_experiment(node))), ([(2, 3), (1, 1)],) * 2)
        path = Path(node.folder, "orders.csv")
        path.write_text("id,user_id,time\n" + "".join(f"{own},{own},{int(time.time()) - 9000}\n" for own in gone))
        self.assertEqual(node.read(f"event load {path} --event '{ORDER}' --backfill")["erased"], len(gone))

    def test_an_empty_mount_point_takes_no_rows_and_ends_no_erasure(self) -> None:
        volume = self.folder.rename(self.folder.with_name("volume"))
        self.folder.mkdir()
        self.node.run("unit erase --key u")
        send_events(self.node, [exposure("w", "a")])
        wait_for("the error", lambda: "cannot export: export no longer holds" in json.dumps(self.status()))
        self.assertEqual((list(self.folder.iterdir()), self.status()["pendingErasures"]), ([], "1"))
        volume.replace(self.folder)
        self.settle()
        self.assertEqual((self.count("exposures"), len(self.rows("true")[0][2])), (0, 2))

    def test_events_after_the_erasure_stay(self) -> None:
        self.node.run("unit erase --key u")
        send_events(self.node, [exposure("u", "b")])
        self.settle()
        self.assertEqual((self.count("exposures"), self.count()), (1, 0))

    def test_a_damaged_file_keeps_the_erasure_pending_and_the_export_running(self) -> None:
        node, damaged = self.node, next(self.folder.glob("outcomes/*")) / "damaged.parquet"
        damaged.write_text("not Parquet")
        node.run("unit erase --key u")
        wait_for("the error", lambda: damaged.name in json.dumps(self.status()))
        send_events(node, events=[event(ORDER, "v")])
        wait_for("the export", lambda: self.status()["lagRecords"] == "0")
        self.assertEqual((self.count(), self.status()["pendingErasures"], self.status()["healthy"]), (0, "1", False))
        with self.assertRaisesRegex(RuntimeError, "cannot finish"):
            node.run("doctor")
        damaged.unlink()
        self.settle()
        self.assertTrue(self.status()["healthy"])
