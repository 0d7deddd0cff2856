"""Applies the rules in words.txt, which say what no sentence in the console may name."""

import re
from collections.abc import Iterator
from html.parser import HTMLParser
from pathlib import Path

from manual.check import reference

# These continue a sentence. Any other tag ends it.
INLINE = {"a", "b", "code", "em", "q", "span", "strong", "time"}
# These attributes are read or spoken.
LABELS = {"title", "aria-label", "placeholder"}


class Sentences(HTMLParser):
    """Cuts a page into the texts of its blocks, each with the places that it stands in."""

    def __init__(self, places: dict[str, str]) -> None:
        super().__init__()
        self.places = places
        self.place_tags = {element.partition(".")[0] for element in places}
        self.open: list[str] = []
        self.text = ""
        self.found: set[tuple[str, frozenset[str]]] = set()

    def cut(self, tag: str) -> None:
        if tag == "code":
            self.text += "`"
        elif tag not in INLINE:
            self.found.add((self.text, frozenset(self.open)))
            self.text = ""

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.found |= {(value, frozenset(self.open)) for name, value in attrs if name in LABELS and value}
        self.cut(tag)
        if tag in self.place_tags:
            elements = [tag, *(f"{tag}.{name}" for name in (dict(attrs).get("class") or "").split())]
            self.open.append(next((self.places[name] for name in elements if name in self.places), ""))

    def handle_endtag(self, tag: str) -> None:
        self.cut(tag)
        if tag in self.place_tags:
            self.open.pop()

    def handle_data(self, data: str) -> None:
        self.text += data


class Rules:
    def __init__(self, named_metrics: list[str]) -> None:
        commands = [name.split()[1:] for name in reference() if name.startswith("featureops ")]
        placeholders = {
            "<commands>": {words[0] for words in commands},
            "<subcommands>": {" ".join(words[:2]) for words in commands if len(words) > 1},
            "<metrics>": set(named_metrics) or {"(?!)"},
        }
        text = Path(__file__).with_suffix(".txt").read_text()
        for placeholder, choices in placeholders.items():
            text = text.replace(placeholder, "|".join(sorted(choices)))

        lines = [line.split(" | ") for line in text.splitlines()]
        self.places = {line[2]: line[1] for line in lines if line[0] == "element"}
        self.allowed = re.compile("|".join(line[2] for line in lines if line[0] == "allow"))
        self.forbidden = {line[1]: (re.compile(line[2]), set(line[3:])) for line in lines if line[0] == "forbid"}

    def pattern(self, what: str) -> re.Pattern[str]:
        return self.forbidden[what][0]

    def faults(self, page: str) -> Iterator[str]:
        sentences = Sentences(self.places)
        sentences.feed(page)
        for text, places in sentences.found:
            rest = self.allowed.sub(" ", text)
            for what, (pattern, allowed_in) in self.forbidden.items():
                if not places & {"code", *allowed_in} and (found := pattern.search(rest)):
                    yield f"{what}: {rest[max(0, found.start() - 50) : found.end() + 30]!r}"
