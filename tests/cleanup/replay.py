"""Replay real flag removals: run `stale scan` and `stale remove` on each commit's parent.

COMMITS lists model-labelled commits. `files` were changed for the flag and refer to it;
any `consequential` files changed only as a result and are not scored. The code under test is
only read, never built or run.

Columns: labelled files; how many of them are in the scan's references to the flag, the patch
or `remaining` (found), and how many `git grep -F KEY` finds (grep); files in the patch; places
left to review; whether the scan reports the flag as without references; and whether the patch
is non-empty with nothing left. A complete patch is not necessarily a correct one.
"""

import argparse
import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path
from typing import Any

COLUMNS = ("labelled", "found", "grep", "patched", "review", "unreferenced", "complete")


def run(*command: str | Path, codes: tuple[int, ...] = (0,), env: dict[str, str] | None = None) -> bytes:
    done = subprocess.run(command, capture_output=True, check=False, env=env, timeout=600)
    if done.returncode not in codes or (done.returncode > 1 and not done.stdout):
        raise RuntimeError(f"exit code {done.returncode}: {done.stderr.decode(errors='replace').strip()}")
    return done.stdout


def extract(clone: Path, revision: str, tree: Path) -> None:
    """Unpack a revision unless it is cached. An interrupted run leaves no tree."""
    if tree.exists():
        return
    # Some mirrors lack their largest files, which `git archive` would fail on.
    objects = run("git", "-C", clone, "rev-list", "--objects", "--no-walk", "--missing=print", revision)
    missing = {line[1:] for line in objects.splitlines() if line.startswith(b"?")}
    entries = (entry.split(b"\t", 1) for entry in run("git", "-C", clone, "ls-tree", "-rz", revision).split(b"\0")[:-1])
    absent = [":(exclude,literal)" + os.fsdecode(path) for about, path in entries if about.split()[2] in missing]
    with tempfile.TemporaryDirectory(dir=tree.parent) as scratch:
        archive, files = Path(scratch, "tree.tar"), Path(scratch, "tree")
        files.mkdir()
        run("git", "-C", clone, "archive", "-o", archive, revision, "--", *absent)
        run("tar", "-xf", archive, "-C", files)
        files.rename(tree)


def replay(binary: str, case: dict[str, Any], clone: Path, folder: Path, env: dict[str, str]) -> dict[str, int]:
    key, value, parent = case["flag"], case["value"], case["commit"] + "^"
    tree, flags = folder / "tree", folder / "flags.txt"
    folder.mkdir(parents=True, exist_ok=True)
    for name in ("ours.diff", "scan.json", "remove.json", "missed.txt"):
        (folder / name).unlink(missing_ok=True)
    extract(clone, parent, tree)
    flags.write_text(key + "\n", encoding="utf-8")
    (folder / "real.diff").write_bytes(run("git", "-C", clone, "diff", "--no-ext-diff", parent, case["commit"]))

    value = value if isinstance(value, str) else json.dumps(value)
    scan = json.loads(run(binary, "stale", "scan", tree, "--flags", flags, "-o", "json", env=env))
    remove = ("stale", "remove", tree, "--flag", key, "--value", value, "-o", "json")
    patch = json.loads(run(binary, *remove, codes=(0, 3, 4), env=env))
    hits = run("git", "-C", clone, "grep", "-lzF", "-e", key, parent, codes=(0, 1))

    labelled = set(case["files"])
    found = {place["path"] for place in scan["references"] if place["key"] == key}
    found |= set(patch["files"]) | {place["path"] for place in patch["remaining"]}
    grep = {os.fsdecode(hit).removeprefix(parent + ":") for hit in hits.split(b"\0")}
    for name, text in {
        "ours.diff": patch["diff"],
        "scan.json": json.dumps(scan, indent=2),
        "remove.json": json.dumps(patch, indent=2),
        "missed.txt": "".join(path + "\n" for path in sorted(labelled - found)),
    }.items():
        (folder / name).write_bytes(text.encode())
    return {
        "labelled": len(labelled),
        "found": len(labelled & found),
        "grep": len(labelled & grep),
        "patched": len(patch["files"]),
        "review": len(patch["remaining"]),
        "unreferenced": int(key in scan["unreferenced"]),
        "complete": int(bool(patch["diff"]) and not patch["remaining"]),
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", metavar="BINARY")
    parser.add_argument("commits", metavar="COMMITS", type=Path)
    parser.add_argument("--repositories", metavar="FOLDER", type=Path, required=True, help="clones named owner+name")
    parser.add_argument("--only", metavar="TEXT", default="", help="match a repository, commit, flag, language or SDK")
    parser.add_argument("--keep", metavar="FOLDER", type=Path, help="cache the trees and save both diffs here")
    args = parser.parse_args()
    cases = [
        case
        for case in json.loads(args.commits.read_bytes())["commits"]
        if any(args.only.lower() in case[field].lower() for field in ("repo", "commit", "flag", "language", "sdk"))
    ]
    if not cases:
        parser.error("no commit matches")

    totals: Counter[str] = Counter()
    failed = 0
    print(f"{'commit':52}", *COLUMNS, "flag")
    with socket.socket() as closed, tempfile.TemporaryDirectory() as scratch:
        closed.bind(("127.0.0.1", 0))  # Reserved but not listening, so it refuses connections.
        env = {name: text for name, text in os.environ.items() if not name.startswith("FEATUREOPS_")}
        env["FEATUREOPS_SERVER"] = f"http://127.0.0.1:{closed.getsockname()[1]}"
        for case in cases:
            clone = case["repo"].replace("/", "+")
            name = f"{clone}-{case['commit'][:8]}"
            folder = (args.keep or Path(scratch)).resolve() / name
            try:
                row = replay(args.binary, case, args.repositories / clone, folder, env)
            except (OSError, RuntimeError, ValueError, subprocess.TimeoutExpired) as error:
                failed += 1
                totals["labelled"] += len(case["files"])  # A failure must not raise the share found.
                print(f"{name:52} FAILED: {error}", flush=True)
            else:
                totals.update(row)
                print(f"{name:52}", *(f"{row[c]:{len(c)}}" for c in COLUMNS), case["flag"], flush=True)
            if not args.keep:
                shutil.rmtree(folder, ignore_errors=True)
    print(f"{f'total: {len(cases)} commits, {failed} failed':52}", *(f"{totals[c]:{len(c)}}" for c in COLUMNS))
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
