"""The guide's loads, run as they are printed against a PostgreSQL server. POSTGRES_BIN holds initdb and pg_ctl."""

import io
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

import pandas as pd

from harness import BINARY
from history.calls import kill_and_restart
from history.surfaces import cell
from history.test_loads import DAY, HOUR, LoadTest

BIN = Path(os.environ["POSTGRES_BIN"])
ORDERS = 600_000
BLOCKS = re.findall(r"```sh\n(.*?)```", Path("docs/guides/warehouse.md").read_text(), re.DOTALL)


class Nightly(LoadTest):
    def setUp(self):
        super().setUp()
        folder = self.stack.enter_context(tempfile.TemporaryDirectory())
        # The server refuses to run as root.
        owner = {"user": "postgres"} if os.getuid() == 0 else {}
        if owner:
            shutil.chown(folder, "postgres")

        def server(program, *words):
            subprocess.run([BIN / program, "-D", "data", *words], cwd=folder, check=True, capture_output=True, **owner)

        server("initdb", "-U", "shop", "--auth", "trust", "--no-sync")
        options = f"-c listen_addresses= -k {folder} -c timezone=Asia/Kolkata -c fsync=off"
        server("pg_ctl", "-l", "log", "-w", "-o", options, "start")
        self.stack.callback(server, "pg_ctl", "-m", "immediate", "stop")
        Path(folder, "featureops").symlink_to(BINARY)
        self.environment = os.environ | {
            "DATABASE_URL": f"host={folder} user=shop dbname=postgres",
            "FEATUREOPS_SERVER": self.node.address,
            "PATH": f"{folder}:{BIN}:{os.environ['PATH']}",
        }

    def shell(self, script):
        options = {"env": self.environment, "cwd": self.node.folder, "capture_output": True, "text": True}
        return subprocess.run(["bash", "-c", script], check=False, **options)

    def sql(self, text):
        words = [BIN / "psql", self.environment["DATABASE_URL"], "-At", "-v", "ON_ERROR_STOP=1", "-c", text]
        return subprocess.run(words, check=True, capture_output=True, text=True).stdout

    def test_the_nightly_job_follows_corrections(self):
        (nightly,) = (block for block in BLOCKS if "--replace" in block)
        self.node.run(BLOCKS[0].splitlines()[0].removeprefix("featureops ") + " --window 1d")
        self.enroll([30] * 1_000)
        # A failed query loads nothing, and fails the script.
        self.assertNotEqual(self.shell(nightly).returncode, 0)
        self.sql("create table orders (id bigserial, user_id text, created_at timestamptz, total numeric, status text)")
        self.assertIn("0 earlier rows with 0 rows", self.shell(nightly).stdout)
        nights = (
            f"""insert into orders (user_id, created_at, total, status)
                select 'test-' || n % 1200, to_timestamp({self.now - 29 * HOUR} + n % 70000 + 0.123456), n % 997 / 4.0,
                case when n % 7 = 0 then 'pending' else 'paid' end from generate_series(1, {ORDERS}) n""",
            """update orders set status = 'paid' where id % 2 = 1; update orders set total = total + 1 where id % 5 = 0;
                delete from orders where id % 53 = 17""",
        )
        for night in nights:
            self.sql(night)
            ended = self.shell(nightly)
            self.assertEqual(ended.returncode, 0, ended.stderr)
            expected = self.sql("""select sum(total) from (select *, substr(user_id, 6)::int as n from orders) own
                where n < 1000 and status = 'paid' group by n % 2 order by n % 2""")
            self.assertEqual(self.result_totals(), list(map(float, expected.split())))
            self.assertNotIn("gaps", self.node.read("history status"))
            kill_and_restart(self.node)

    def test_four_commands_give_the_means_of_pandas(self):
        (commands,) = (block for block in BLOCKS if "exposure load" in block)
        self.assertEqual(len(commands.splitlines()), 4)
        start = self.now // 60 * 60 - 36 * DAY
        self.sql(f"""select setseed(0.5);
            create table exposures as select n % 20000 as user_id,
              case when n % 2 = 0 then 'control' else 'new' end as variant,
              to_timestamp({start} + 60 * floor(random() * 28 * 1440)) as created_at from generate_series(1, 50000) n;
            create table orders as select n as id, floor(random() * 25000)::int as user_id,
              round(random()::numeric * 90, 2) as total,
              to_timestamp({start - 14 * DAY} + 60 * floor(random() * 50 * 1440)) as created_at
              from generate_series(1, 90000) n""")
        ended = self.shell("set -eo pipefail\n" + commands)
        self.assertEqual(ended.returncode, 0, ended.stderr)
        exposures, orders = (
            pd.read_csv(io.StringIO(self.sql(f"copy {table} to stdout csv header")), parse_dates=["created_at"])
            for table in ("exposures", "orders")
        )
        first = exposures.sort_values("created_at").drop_duplicates("user_id").set_index("user_id")
        age = orders.created_at - orders.user_id.map(first.created_at)
        first["value"] = orders[age.between(pd.Timedelta(0), pd.Timedelta(days=7))].groupby("user_id").total.sum()
        result = self.result("checkout")
        self.assertEqual(result.get("warnings", []), [])
        for variant, mean in first.fillna({"value": 0}).groupby("variant").value.mean().items():
            self.assertAlmostEqual(cell(result, "order-value", variant)["mean"], mean, places=9)
