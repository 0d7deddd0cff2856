"""Merges the releases into one listing, and writes and reads it.

A line holds a name, its signature and its traits, separated by tabs. Members are indented below their parent.
`= PATH` in place of a signature means the same signature and members as that earlier path.
"""

from collections import defaultdict
from collections.abc import Iterable

from api.paths import Binding, Path

Listing = dict[Path, str]


def satisfies(now: str | None, released: str) -> bool:
    return now in (released, f"const {released}")


def union(releases: Iterable[dict[Path, Binding]]) -> Listing:
    """Takes the oldest release first. Where two conflict, the older one holds: the newer one broke the promise."""
    merged: Listing = {}
    for release in releases:
        for path, binding in release.items():
            if not binding.hidden and (path not in merged or satisfies(binding.item.signature, merged[path])):
                merged[path] = binding.item.signature
    return merged


def render(listing: Listing) -> str:
    below: dict[Path, list[tuple[Path, str]]] = defaultdict(list)
    for path in sorted(listing):
        for length in range(1, len(path) + 1):
            below[path[:length]].append((path[length:], listing[path]))
    first: dict[object, Path] = {}
    lines, written = [], set()
    for path in sorted(listing):
        if path in written:
            continue
        original = first.setdefault((path[-1], *below[path]), path) if len(below[path]) > 1 else path
        if original != path:
            columns = [f"= {'::'.join(original)}"]
            written |= {path + rest for rest, _ in below[path]}
        else:
            traits = [rest[0] for rest, types in below[path] if len(rest) == 1 and rest[0][0] == "+" and not types]
            columns = [listing[path], *traits]
            written |= {(*path, trait) for trait in traits}
        lines.append(" " * (len(path) - 1) + "\t".join([path[-1], *columns]).rstrip() + "\n")
    return "".join(lines)


def parse(content: str) -> Listing:
    listing: Listing = {}
    below: dict[Path, list[Path]] = defaultdict(list)
    path: Path = ()
    for line in content.splitlines():
        name, *columns = line.lstrip(" ").split("\t")
        path = (*path[: len(line) - len(line.lstrip(" "))], name)
        signature, *traits = columns or [""]
        entries = {path: signature} | {(*path, trait): "" for trait in traits}
        if signature.startswith("= "):
            original = tuple(signature[2:].split("::"))
            entries = {path + each[len(original) :]: listing[each] for each in below[original]}
        listing |= entries
        for each in entries:
            for length in range(1, len(each) + 1):
                below[each[:length]].append(each)
    return listing
