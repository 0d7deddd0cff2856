"""flagd's `sem_ver` operator, with the ordering of semver.org."""

import re

NUMBER = r"(0|[1-9]\d*)"
LABEL = r"(?:0|[1-9]\d*|\d*[A-Za-z-][\dA-Za-z-]*)"
REST = rf"(?:-({LABEL}(?:\.{LABEL})*))?(?:\+[\dA-Za-z-]+(?:\.[\dA-Za-z-]+)*)?"
VERSION = re.compile(rf"[vV]?{NUMBER}(?:\.{NUMBER}(?:\.{NUMBER}{REST})?)?", re.ASCII)
# As on .NET and Windows. flagd's rules cannot compare these.
FOUR_PARTS = re.compile(r"[vV]?\d+(?:\.\d+){3}", re.ASCII)


def _sort_key(text: str) -> list[tuple[int, str]] | None:
    """Numbers sort by length first, and before other labels. A release sorts after its prereleases."""
    if not (found := VERSION.fullmatch(text)):
        return None
    *numbers, prerelease = found.groups()
    parts = [number or "0" for number in numbers] + (prerelease.split(".") if prerelease else ["~"])
    return [(len(part) if part.isdigit() else 1 << 62, part) for part in parts]


def compare_versions(text: str, operator: str, other_text: str) -> bool | None:
    """None if either is no version, or the operator is unknown."""
    one, other = _sort_key(text), _sort_key(other_text)
    if one is None or other is None:
        return None
    by_order = {"=": one == other, "!=": one != other, "<": one < other, "<=": one <= other}
    by_order |= {">": one > other, ">=": one >= other, "^": one[:1] == other[:1], "~": one[:2] == other[:2]}
    return by_order.get(operator)
