"""Prints each change of a flag in a Git repository of Flipt files as CSV: flipt_history.py REPOSITORY FOLDER"""

import csv
import subprocess
import sys

import yaml  # type: ignore[import-untyped, unused-ignore]

Definitions = dict[str, tuple[str, object]]


def git(*arguments: str) -> str:
    return subprocess.check_output(["git", "-C", sys.argv[1], *arguments], text=True)


def definitions(commit: str) -> Definitions:
    """What each flag serves, by namespace and key."""
    flags: Definitions = {}
    for path in git("ls-tree", "-r", "--name-only", commit, sys.argv[2]).splitlines():
        if path.endswith(("features.yml", "features.yaml")):
            document = yaml.safe_load(git("show", f"{commit}:{path}")) or {}
            for flag in document.get("flags") or []:
                rules = flag.get("rollouts") or flag.get("rules")
                state = "targeted" if rules else "on" if flag.get("enabled") else "off"
                flags[f"{path.split('/')[-2]}/{flag['key']}"] = (state, rules)
    return flags


def main() -> None:
    rows = csv.writer(sys.stdout)
    rows.writerow(["day", "flag", "state"])
    before: Definitions = {}
    for line in git("log", "--first-parent", "--reverse", "--format=%H %ct", "--", sys.argv[2]).splitlines():
        commit, seconds = line.split()
        after = definitions(commit)
        for key in sorted(before | after):
            if before.get(key) != after.get(key):
                rows.writerow([int(seconds) // 86_400, key, after[key][0] if key in after else "deleted"])
        before = after


if __name__ == "__main__":
    main()
