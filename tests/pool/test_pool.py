"""The pool loses no test and hides no failure."""

import tempfile
import unittest
from pathlib import Path
from unittest.mock import patch

from pool import jobs
from pool.areas import AREAS, Area
from pool.times import longest_first

SAMPLE = """
import unittest

class Alone(unittest.TestCase):
    def test_passes(self): pass
    def test_fails(self): self.fail("as planned")

class Together(unittest.TestCase):
    @classmethod
    def setUpClass(cls): pass
    def test_one(self): pass
    def test_two(self): pass
"""


class Pool(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()), "area")
        self.folder.mkdir()
        (self.folder / "sample.py").write_text(SAMPLE)
        area = Area(tests=["sample"], scripts={"script": "exit 3"}, imports=[str(self.folder.parent)])
        self.enterContext(patch.dict(AREAS, {"area": area}))

    def test_every_test_is_in_one_job_that_reports_its_outcome(self):
        outcomes = {job: jobs.run(job) for job in jobs.select("area")}
        self.assertEqual(
            {job: outcome.exit_code for job, outcome in outcomes.items()},
            {
                "area/script": 3,
                "area/sample.Alone.test_passes": 0,
                "area/sample.Alone.test_fails": 1,
                "area/sample.Together": 0,
            },
        )
        self.assertIn("Ran 2 tests", outcomes["area/sample.Together"].output)

    def test_a_name_that_selects_nothing_is_an_error(self):
        (self.folder / "broken.py").write_text("import a_missing_module")
        (self.folder / "empty.py").touch()
        for name in ("nowhere", "area/absent", "area/broken", "area/empty", "area/sample.Alone.test_absent"):
            self.assertRaises(jobs.SelectionError, jobs.select, name)

    def test_a_job_that_runs_alone_shares_no_batch(self):
        selected = ["area/one", "delivery/trips", "area/two"]
        self.assertEqual(jobs.batches(selected), [["delivery/trips"], ["area/one", "area/two"]])
        self.assertEqual(jobs.batches(["delivery/trips"]), [["delivery/trips"]])

    def test_a_whole_run_leaves_out_only_the_long_jobs(self):
        long_jobs = Path(jobs.__file__).with_name("long.txt").read_text().split()
        self.assertEqual(jobs.without_long(["area/one", *long_jobs]), ["area/one"])
        self.assertRaises(jobs.SelectionError, jobs.without_long, long_jobs[1:])

    def test_ordering_keeps_every_job(self):
        for count in range(14):
            names = [*(f"area/{number}" for number in range(count)), "rust/workspace"]
            ordered = longest_first(names, workers=5)
            self.assertCountEqual(ordered, names)
            self.assertEqual(ordered[0], "rust/workspace")
