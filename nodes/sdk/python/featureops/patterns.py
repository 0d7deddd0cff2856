"""Runs the automaton into which a node compiles a regular expression. Unlike `re`, it cannot backtrack.

A match may begin at any character, in the last step, and is found on reaching step 0. The steps are:

    ["match"]
    ["read", [first, last, ...], next]    reads a character in one of these ranges of code points
    ["either", [next, ...]]               goes on with all of these steps
    ["between", mask, next]               goes on if bit `5 * before + after` is set, for the sides of the position
"""

from bisect import bisect_left
from typing import Any

EDGE, LINE_FEED, CARRIAGE_RETURN, WORD, OTHER = range(5)
MATCH = 0
# A node matches no longer text.
MAX_TEXT_BYTES = 4_096
MAX_REMEMBERED_MOVES = 2_048

# The steps that the automaton is in, and the side of the character that it read last.
State = tuple[frozenset[int], int]


def _side(character: str) -> int:
    if character.isascii() and (character.isalnum() or character == "_"):
        return WORD
    return {"": EDGE, "\n": LINE_FEED, "\r": CARRIAGE_RETURN}.get(character, OTHER)


def _is_in_ranges(code_point: int, ends: list[int]) -> bool:
    place = bisect_left(ends, code_point)
    return place % 2 == 1 or (place < len(ends) and ends[place] == code_point)


class Pattern:
    def __init__(self, steps: list[list[Any]]) -> None:
        self._steps = steps
        # None stands for a match.
        self._moves: dict[tuple[State, str], State | None] = {}

    def is_found_in(self, text: str) -> bool:
        if len(text.encode()) > MAX_TEXT_BYTES:
            return False
        state: State = (frozenset(), EDGE)
        # The empty text stands for the end.
        for character in (*text, ""):
            try:
                following = self._moves[state, character]
            except KeyError:
                following = self._move(state, character)
                if len(self._moves) >= MAX_REMEMBERED_MOVES:
                    self._moves = {}
                self._moves[state, character] = following
            if following is None:
                return True
            state = following
        return False

    def _move(self, state: State, character: str) -> State | None:
        active, before = state
        after = _side(character)
        waiting = [*active, len(self._steps) - 1]
        seen: set[int] = set()
        following: set[int] = set()
        while waiting:
            number = waiting.pop()
            if number == MATCH:
                return None
            if number in seen:
                continue
            seen.add(number)
            match self._steps[number]:
                case ["either", choices]:
                    waiting += choices
                case ["between", mask, next_step] if mask >> (5 * before + after) & 1:
                    waiting.append(next_step)
                case ["read", ends, next_step] if character and _is_in_ranges(ord(character), ends):
                    following.add(next_step)
        return frozenset(following), after
