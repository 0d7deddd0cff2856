"""Evaluates all of a user's flags as reads would, but reports and remembers nothing."""

from collections.abc import Callable
from typing import Any

from openfeature.exception import GeneralError

from .answers import Read
from .remote import Remote
from .rules import IS_ASSIGNMENT
from .snapshot import Snapshot

Answer = dict[str, Any]


def _exact(read: Read, remote: Remote, held: Snapshot) -> Answer | None:
    """None if it takes a node."""
    answer = remote.newer_than(read.flag, held) or held.answer(read.flag, read.fields)
    if answer and answer.get(IS_ASSIGNMENT) and remote.assignments.contradicts(read, answer["variant"], held.rules):
        return None
    return answer


def _in_outage(read: Read, remote: Remote, held: Snapshot) -> Answer:
    if answer := remote.peek(read, held):
        return answer | {"reason": "STALE"}
    return {"errorDetails": f"no node answers, and only a node can evaluate {read.flag!r}"}


def _reads(fields: dict[str, Any], held: Snapshot) -> list[Read]:
    return [Read("object", key, None, fields) for key in held.rules.flag_keys]


def all_answers(
    fields: dict[str, Any], remote: Remote, rules: Callable[[], Snapshot | None], *, is_in_process: bool
) -> dict[str, Answer]:
    """By flag. It makes at most one request."""
    if is_in_process and (held := rules()):
        reads = _reads(fields, held)
        exact = {read.flag: answer for read in reads if (answer := _exact(read, remote, held))}
        known = exact if len(exact) == len(reads) else (remote.all_flags(fields) or {}) | exact
        return {read.flag: known.get(read.flag) or _in_outage(read, remote, held) for read in reads}

    if (answers := remote.all_flags(fields)) is not None:
        return answers
    if held := rules():
        return {read.flag: _in_outage(read, remote, held) for read in _reads(fields, held)}
    raise GeneralError("no node has evaluated the flags, and the provider has no rules")
