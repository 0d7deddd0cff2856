"""Usage: check_gbstats.py FILE. Checks that gbstats itself decides at the looks that `scorecard --counts FILE` recorded."""

import json
import sys
from pathlib import Path

from gbstats.frequentist.tests import SequentialConfig, SequentialTwoSidedTTest
from gbstats.models.statistics import ProportionStatistic


def is_significant(users: int, conversions: int, other_users: int, other_conversions: int) -> bool:
    control = ProportionStatistic(n=users, sum=conversions)
    treatment = ProportionStatistic(n=other_users, sum=other_conversions)
    lower, upper = SequentialTwoSidedTTest(control, treatment, SequentialConfig()).confidence_interval
    return bool(lower > 0 or upper < 0)


def main() -> None:
    runs = [json.loads(line) for line in Path(sys.argv[1]).read_text().splitlines()]
    if not runs:
        sys.exit("the file has no runs; choose a scenario with two variants")
    for number, run in enumerate(runs, 1):
        found = [is_significant(*look) for look in run["looks"]]
        if found != [False] * (len(found) - 1) + [run["decides"]]:
            sys.exit(f"gbstats decides at another look in the run on line {number}")
    print(f"gbstats decides at the same look in all {len(runs)} runs")


if __name__ == "__main__":
    main()
