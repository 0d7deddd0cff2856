"""The guide's nightly load, run as it is printed against a PostgreSQL server. POSTGRES_BIN holds initdb and pg_ctl."""

import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from node import BINARY
from test_loads import A_DAY_LATER, HOUR, LoadTest

BIN = Path(os.environ["POSTGRES_BIN"])
# More than the state machine remembers.
ORDERS = 600_000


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
        return subprocess.run(["bash", "-c", script], env=self.environment, capture_output=True, text=True, check=False)

    def sql(self, text):
        words = [BIN / "psql", self.environment["DATABASE_URL"], "-At", "-v", "ON_ERROR_STOP=1", "-c", text]
        return subprocess.run(words, check=True, capture_output=True, text=True).stdout

    def test_two_nights_overlap(self):
        blocks = re.findall(r"```sh\n(.*?)```", Path("docs/guides/events.md").read_text(), re.DOTALL)
        (nightly,) = (block for block in blocks if "psql" in block)
        self.enroll([30] * 1_000)
        # A failed query loads nothing, and fails the script.
        self.assertNotEqual(self.shell(nightly).returncode, 0)
        self.sql("create table orders (id bigserial, user_id text, created_at timestamptz, total numeric(10, 2))")
        self.assertIn("loaded 0 events", self.shell(nightly).stdout)
        for new, repeated in ((ORDERS, 0), (1_000, ORDERS)):
            self.sql(f"""insert into orders (user_id, created_at, total)
                select 'test-' || n % 1200, to_timestamp({self.now - 29 * HOUR} + n % 70000 + 0.123456), n % 997 / 4.0
                from generate_series(1, {new}) n""")
            ended = self.shell(nightly)
            self.assertEqual(ended.returncode, 0, ended.stderr)
            counts = f"loaded {new:,} events from {new + repeated:,} rows; {repeated:,} loaded before"
            self.assertIn(counts, ended.stdout)
            expected = self.sql("""select sum(total) from (select total, substr(user_id, 6)::int as n from orders) own
                where n < 1000 group by n % 2 order by n % 2""")
            self.assertEqual(self.result_totals(), list(map(float, expected.split())))
            self.assertNotIn("gaps", self.node.read("history status"))
            self.node.kill_and_restart(A_DAY_LATER)
