"""Compares the public Rust items of the working tree with those of the releases."""

import argparse
import gc
import sys
import tomllib
from collections.abc import Iterator

from api import listing, sources
from api.items import COMPLETE
from api.listing import Listing
from api.paths import Binding, Path, public_paths

RELEASES = ("b501f66", "1b123f3", "ae71a2dc", "c9d1ddde", "6cd031c4", "fa8dffda", "7456b910")
OPEN_CRATES = {"featureops_client", "featureops_evaluation", "featureops_api", "featureops_proto"}
RELEASED = sources.ROOT / "tests/api/released.txt"
EXCEPTIONS = sources.ROOT / "tests/api/exceptions.toml"


def differences(released: Listing, now: dict[Path, Binding]) -> Iterator[tuple[Path, str, str]]:
    """Yields path, current signature and place. A released item that was hidden since must still work."""
    for path, signature in sorted(released.items()):
        if path in now:
            if not listing.satisfies(now[path].item.signature, signature):
                yield path, now[path].item.signature, now[path].item.place
        elif len(path) == 1 or path[:-1] in now:
            place = now[path[:-1]].item.place if path[:-1] else "Cargo.toml"
            yield path, "not exhaustive" if path[-1] == COMPLETE else "missing", place


def additions(released: Listing, now: dict[Path, Binding]) -> Iterator[Path]:
    """Yields the outermost new paths outside the open crates. Traits may be added: a derive cannot be hidden."""
    for path, binding in now.items():
        if path in released or binding.hidden or path[0] in OPEN_CRATES or path[-1][0] in "+{":
            continue
        if len(path) == 1 or (path[:-1] in released and now[path[:-1]].item.root.name not in OPEN_CRATES):
            yield path


def problems(released: Listing, now: dict[Path, Binding], exceptions: dict[str, dict[str, str]]) -> list[str]:
    """Exceptions map a reason to paths and their accepted signatures. One path stands for all re-exports."""
    unused = {entry for entries in exceptions.values() for entry in entries.items()}
    changed: dict[tuple[str, str, str, str], list[str]] = {}
    for path, signature, place in differences(released, now):
        changed.setdefault((place, path[-1], released[path], signature), []).append("::".join(path))
    found = []
    for (place, _, before, signature), names in changed.items():
        if accepted := unused & {(name, signature) for name in names}:
            unused -= accepted
        else:
            found.append(f"{place}: {names[-1]} changed\n  released: {before}\n  now:      {signature}")
    added = {(now[path].place, path[-1]): "::".join(path) for path in additions(released, now)}
    found += [f"{place}: {name} is new: make it private or #[doc(hidden)]" for (place, _), name in added.items()]
    return found + [f"{EXCEPTIONS.name}: {name} no longer matches a difference" for name, _ in sorted(unused)]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--update", action="store_true", help="regenerate released.txt from git history first")
    parser.add_argument("--list", action="store_true", help="print the public items instead of checking them")
    parser.add_argument("commit", nargs="?", help="read this commit instead of the working tree")
    arguments = parser.parse_args()
    gc.disable()  # Nearly everything lives until the end.
    if arguments.update:
        RELEASED.write_text(listing.render(listing.union(public_paths(sources.commit(name)) for name in RELEASES)))
    now = public_paths(sources.commit(arguments.commit) if arguments.commit else sources.working_tree)
    if arguments.list:
        print("\n".join(f"{'::'.join(path)}\t{each}" for path, each in sorted(listing.union([now]).items())))
        return 0
    released = listing.parse(RELEASED.read_text())
    found = problems(released, now, tomllib.loads(EXCEPTIONS.read_text()))
    print("\n".join(found) or f"checked {len(released)} released Rust paths")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
