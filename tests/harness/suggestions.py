"""Checks that every command which the product suggests is one that its command line accepts.

`Client.attempt` collects the suggestions in each command's output. They are checked afterwards, so that the check
changes no timing and no test can swallow its error. `conftest.py` checks them after each class of tests. Any other
program checks them when it ends, and a faulty one makes it exit with code 1.

Each distinct suggestion goes to the real parser with `--help` at its end. That finds unknown commands and options,
surplus arguments and invalid values. The module `trying` also runs the suggestions that have no placeholder.
"""

import atexit
import functools
import json
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass

from harness.variables import BINARY

PROGRAM = "featureops "
# What comes before a suggestion. Elsewhere the name is the subject of a sentence, or part of a noun.
START = re.compile(
    r"(?:(?P<quote>['`])|(?P<line>^ *)|[:|$] +|\(|\b(?:[Rr]un|[Ss]ee) )featureops (?=[a-z]|--)", re.MULTILINE
)
# A quoted argument, or else the punctuation or shell syntax that ends a command without quotes around it.
QUOTED_OR_END = re.compile(
    r"""(?<=[ =])(?:'[^'\n]*'|"[^"\n]*")|(?P<end>[,;:]\s|\.(?<!\.\.)(?:\s|$)|\)| [#|>&(]|  (?! *-)|\n|$)"""
)
PLACEHOLDER = re.compile(r"[A-Z]{2}|^[A-Z]$|\.\.\.|<.*>")


@dataclass(frozen=True)
class Suggestion:
    text: str
    """The command without the program's name."""
    is_quoted: bool
    """Otherwise the rest of its sentence may follow it, as in "run featureops token rotate ci again"."""
    starts_line: bool = False
    """Then it may also be a sentence about featureops."""


COLLECTED: dict[Suggestion, str] = {}
"""Each suggestion, with the first command that printed it."""

FAILED_RUNS: list[str] = []
"""A message for each suggestion that was run and failed."""


def strings(value: object) -> Iterator[str]:
    """All strings in a JSON value."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        for item in value.values() if isinstance(value, dict) else value:
            yield from strings(item)


def texts(output: str) -> Iterator[str]:
    """Splits an output into the strings of its JSON documents, without their escapes, and the text after them."""
    while output.startswith(("{", "[")):
        try:
            value, end = json.JSONDecoder().raw_decode(output)
        except ValueError:
            break
        yield from strings(value)
        output = output[end:].lstrip()
    yield output


def find(output: str) -> Iterator[Suggestion]:
    """The commands that an output suggests."""
    for text in texts(output):
        for start in START.finditer(text):
            rest = text[start.end() :]
            if quote := start["quote"]:
                # An argument may be in the same kind of quotes as the whole command.
                found = re.match(rf"(?:(?<=[ =])'[^'\n]*'|[^{quote}\n])*(?={quote})", rest)
                if found:
                    yield Suggestion(found[0], is_quoted=True)
                    continue
            end = next(found.start() for found in QUOTED_OR_END.finditer(rest) if found["end"] is not None)
            # A table may have cut the last word short.
            command = re.sub(r"\S*….*", "", rest[:end]).strip()
            yield Suggestion(command, is_quoted=False, starts_line=start["line"] is not None)


def collect(output: str, source: str) -> None:
    """Remembers the suggestions in the output of the command `source`."""
    if PROGRAM in output:
        for suggestion in find(output):
            COLLECTED.setdefault(suggestion, source)


@functools.cache
def parser_error(words: tuple[str, ...]) -> str:
    """The first line of the parser's complaint, or nothing."""
    # If the last word is an option that takes any value, it takes the first `--help`.
    command = [BINARY, *words, "--help", "--help"]
    ended = subprocess.run(command, input="", capture_output=True, text=True, env={}, timeout=60, check=False)
    return ended.stderr.partition("\n")[0] or f"exit code {ended.returncode}" if ended.returncode else ""


def fault_in(words: list[str], suggestion: Suggestion) -> str:
    """Why these words are no command, or nothing. Placeholders and the rest of a sentence are no faults."""
    if "--" in words:
        # The commands of a change request follow, with `+` between them.
        at = words.index("--")
        inner = shlex.join(words[at + 1 :]).split(" + ")
        return fault_in(words[:at], suggestion) or "".join(fault_in(shlex.split(one), suggestion) for one in inner)

    error = parser_error(tuple(words[1:] if words[:1] == ["help"] else words))
    named = re.search(r"'(.*?)'(?= found| for |$)", error)
    word = named[1] if named else ""
    if not error or ("unrecognized subcommand" in error and suggestion.starts_line and word == words[0]):
        return ""
    if words[-1].startswith("--") and ("a value is required" in error or word == "--help"):
        return fault_in(words[:-1], suggestion)
    if word in words and not word.startswith("-"):
        at = words.index(word)
        if PLACEHOLDER.search(word):
            start = at - 1 if "invalid value" in error and words[at - 1].startswith("-") else at
            return fault_in(words[:start] + words[at + 1 :], suggestion)
        if "unexpected argument" in error and not suggestion.is_quoted:
            return ""
    return error


def fault(suggestion: Suggestion) -> str:
    """Why a suggestion does not parse, or nothing."""
    try:
        return fault_in(shlex.split(suggestion.text), suggestion)
    except ValueError as error:
        # An apostrophe in the rest of the sentence is no fault of the command.
        before = re.sub(r"\S*['\"].*", "", suggestion.text)
        return str(error) if suggestion.is_quoted else fault_in(before.split(), suggestion)


def take_faults() -> list[str]:
    """Checks the suggestions that were collected since the last call, and describes each faulty one."""
    faults = [
        f"`featureops {source[:200]}` suggested `featureops {suggestion.text}`, which does not parse: {error}"
        for suggestion, source in COLLECTED.items()
        if (error := fault(suggestion))
    ]
    faults += FAILED_RUNS
    COLLECTED.clear()
    FAILED_RUNS.clear()
    return faults


def check_at_exit(process_id: int) -> None:
    """A forked child leaves the check to its parent."""
    if os.getpid() != process_id:
        return
    if faults := take_faults():
        sys.stdout.flush()
        print(*faults, sep="\n", file=sys.stderr, flush=True)
        # An exit handler has no other way to change the exit code.
        os._exit(1)


atexit.register(check_at_exit, os.getpid())
