"""Checks the Markdown files: links resolve, the index lists every page, and commands match the command reference."""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
BLOCK = re.compile(r"^ *```.*?^ *```", re.DOTALL | re.MULTILINE)
SPAN = re.compile(r"`[^`]+`")


def anchors(page: Path) -> set[str]:
    headings = re.findall(r"^#+ (.*)", BLOCK.sub("", page.read_text()), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def links(page: Path) -> Iterator[tuple[Path, str]]:
    """The target and anchor of each relative link."""
    for link in re.findall(r"\]\(([^):\s]+)\)", SPAN.sub("", BLOCK.sub("", page.read_text()))):
        path, _, anchor = link.partition("#")
        yield (page.parent / path).resolve() if path else page, anchor


def reference() -> dict[str, set[str]]:
    """The options of each command."""
    sections = re.split(r"^##+ ", (ROOT / "docs/reference/cli.md").read_text(), flags=re.MULTILINE)[1:]
    return {text.split("\n")[0]: set(re.findall(r"^- `(--[\w-]+)", text, re.MULTILINE)) for text in sections}


def commands(page: Path) -> Iterator[list[str]]:
    """The arguments of each featureops command in a code block or span, without quoted text."""
    text = page.read_text()
    spans = [span.strip("`").replace("\n", " ") for span in SPAN.findall(BLOCK.sub("", text))]
    for code in BLOCK.findall(text) + spans:
        unquoted = re.sub(r"'.*?'|\".*?\"", "TEXT", code.replace("\\\n", " "))
        for arguments in re.findall(r"(?:^ *|\$ |; |&& |\| )featureops ([^\n#|;&]*)", unquoted, re.MULTILINE):
            yield arguments.split()


def unknown_words(words: list[str], known: dict[str, set[str]]) -> Iterator[str]:
    command, options = "featureops", known["featureops"] | {"--help", "--version"}
    for previous, word in zip(["", *words], words, strict=False):
        if f"{command} {word}" in known:
            command += f" {word}"
            options |= known[command]
        elif word in ("--", "+"):
            # The commands of a change request.
            yield from unknown_words(words[words.index(word) + 1 :], known)
            return
        elif word.startswith("--"):
            if word.split("=")[0] not in options:
                yield word
        elif word.islower() and not word.startswith("-") and not previous.startswith("-"):
            needs_subcommand = any(name.startswith(f"{command} ") for name in known)
            if needs_subcommand:
                yield word


def suggestions() -> Iterator[tuple[str, list[str]]]:
    """The commands that the product's messages quote, and those of the table in `status`."""
    for name in subprocess.check_output(
        ["git", "ls-files", "nodes/*.rs", "actors/*.rs", "cluster/*.rs"], text=True, cwd=ROOT
    ).split():
        text = (ROOT / name).read_text() if (ROOT / name).exists() else ""
        found = re.findall(r"(?:['`]|with: |run )featureops ((?:[a-z][a-z-]* ?){1,3})", text)
        found += re.findall(r'item::Kind::.* => \("[^"]*", "([^"]*)"\)', text)
        yield from ((name, command.split()) for command in found)


def problems() -> Iterator[str]:
    names = subprocess.check_output(["git", "ls-files", "-co", "--exclude-standard", "*.md"], cwd=ROOT, text=True)
    known, unlinked = reference(), set(ROOT.glob("docs/*/*.md"))
    for name in names.splitlines():
        for target, anchor in links(ROOT / name):
            if name == "docs/README.md":
                unlinked.discard(target)
            if not target.exists():
                yield f"{name}: {target} does not exist"
            elif anchor and target.suffix == ".md" and anchor not in anchors(target):
                yield f"{name}: {target.name} has no heading #{anchor}"
        for words in commands(ROOT / name):
            for word in unknown_words(words, known):
                yield f"{name}: unknown '{word}' in: featureops {' '.join(words)}"
    for name, words in suggestions():
        for word in unknown_words(words, known) if words[0] != "help" else ():
            yield f"{name}: unknown '{word}' in: featureops {' '.join(words)}"
    for page in sorted(unlinked):
        yield f"{page.relative_to(ROOT)}: add it to docs/README.md"


if __name__ == "__main__":
    sys.exit("\n".join(problems()) or None)
