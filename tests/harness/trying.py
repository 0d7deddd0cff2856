"""Runs the commands that featureops suggests, on the server that they were suggested for.

A suggestion runs right after the output that holds it, so it meets the state that a user would meet. It must not
change that state, because the test goes on. A command that only reads therefore runs as it is, and a command that
writes runs with `--dry-run`. Other commands, and those with a placeholder, get only the check in `suggestions`.
"""

import functools
import re
import shlex
import subprocess
from collections.abc import Callable

from harness import suggestions
from harness.variables import BINARY

READING_COMMANDS = {"explain", "get", "history", "list", "members", "report", "show", "status", "usage"}
WAITING_OPTIONS = {"--follow", "--until", "--wait", "--watch"}
# The exit codes that blame the suggestion: an internal error, invalid arguments, and an invalid value.
# Other failures can be right. For example, a suggested `cluster status` fails while the server is down.
FAULTY_EXIT_CODES = {1, 2, 8}
NOT_FOUND_EXIT_CODE = 3

TRIED_FORMS: set[tuple[str, ...]] = set()
"""The command names and options of each suggestion that has run. Each form runs once for a class of tests."""

Runner = Callable[[list[str]], subprocess.CompletedProcess[str]]


@functools.cache
def help_text(words: tuple[str, ...]) -> str:
    """The help of a command, or nothing if the words do not parse."""
    ended = subprocess.run([BINARY, *words, "--help"], input="", capture_output=True, text=True, env={}, check=False)
    return "" if ended.returncode else ended.stdout


def command_names(words: list[str]) -> list[str]:
    """The words that name the command, such as `flag get` in `flag get checkout`."""
    usage = help_text(tuple(words)).partition("Usage: featureops ")[2].partition("\n")[0]
    return [word for word in usage.split() if word[0].isalpha() and word.islower()]


def harmless_arguments(suggestion: suggestions.Suggestion) -> list[str]:
    """The arguments that run a suggestion without changing anything, or none if there is no such way."""
    try:
        words = shlex.split(suggestion.text)
    except ValueError:
        return []
    if any(suggestions.PLACEHOLDER.search(word) or word in WAITING_OPTIONS for word in words):
        return []

    names = command_names(words)
    if not names:
        return []
    if names[-1] in READING_COMMANDS or "--dry-run" in words:
        return words

    options = help_text(tuple(words))
    if not re.search(r"^ +--dry-run\b", options, re.MULTILINE) or "--" in words:
        return []
    # A change that needs approval also needs a reason, which only the person can write.
    # Where a command has `--all-environments`, its reason belongs to that option.
    takes_reason = "--reason <" in options and ("--all-environments" not in options or "--all-environments" in words)
    lacks_reason = takes_reason and "--reason" not in words
    return [*words, "--dry-run", *(["--reason=suggested"] if lacks_reason else [])]


def only_names_a_command(words: list[str], error: str) -> bool:
    """Whether a hint such as "define it with 'featureops metric set'" leaves the arguments to the reader."""
    lacks_argument = "required arguments were not provided" in error or "a value is required" in error
    return lacks_argument and all(word in command_names(words) or word.startswith("--") for word in words)


def try_suggestions(output: str, source: str, run: Runner) -> None:
    """Runs the suggestions in the output of the command `source`, and records those that fail."""
    for position, suggestion in enumerate(suggestions.find(output)):
        words = suggestion.text.split()
        form = (*words[:2], *(word for word in words if word.startswith("--")))
        if form in TRIED_FORMS:
            continue
        TRIED_FORMS.add(form)

        arguments = harmless_arguments(suggestion)
        if not arguments:
            continue
        ended = run(arguments)

        # A later suggestion may need what an earlier one creates.
        is_missing = ended.returncode == NOT_FOUND_EXIT_CODE and position == 0
        is_faulty = ended.returncode in FAULTY_EXIT_CODES or is_missing
        if is_faulty and not only_names_a_command(arguments, ended.stderr):
            suggestions.FAILED_RUNS.append(
                f"`featureops {source[:200]}` suggested `featureops {suggestion.text}`, which failed: {ended.stderr}"
            )
