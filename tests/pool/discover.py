"""Prints the tests of the named unittest modules. It runs in an area's environment, because it imports them."""

import sys
import unittest
from collections.abc import Iterator


def cases(suite: unittest.TestSuite) -> Iterator[unittest.TestCase]:
    for test in suite:
        if isinstance(test, unittest.TestSuite):
            yield from cases(test)
        else:
            yield test


def shares_setup(test: unittest.TestCase) -> bool:
    return any("setUpClass" in vars(base) for base in type(test).__mro__ if base is not unittest.TestCase)


def main(names: list[str]) -> None:
    loader = unittest.TestLoader()
    tests = list(cases(loader.loadTestsFromNames(names)))
    if loader.errors or not tests:
        sys.exit("\n".join(map(str, loader.errors)) or f"{' '.join(names)} has no tests")
    for test in tests:
        # Tests that share a node run together, unless one of them was asked for.
        runs_with_class = shares_setup(test) and test.id() not in names
        print(test.id().rpartition(".")[0] if runs_with_class else test.id())


if __name__ == "__main__":
    main(sys.argv[1:])
