"""The parts of a document of rules by name, in a table whose changed copy costs little at any size."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Generic, TypeVar

# A change copies the list of shards and one shard. With 10,000 flags, both have about this many entries.
SHARDS = 128
# The operators that refer to a segment, a prerequisite and a list.
SEGMENT, PREREQUISITE, LIST = "$segment", "$serves", "$listed"


def reference(operator: str, name: str) -> str:
    """Keeps a segment apart from a flag of the same name."""
    return f"{operator} {name}"


def _references(logic: Any) -> Iterator[str]:
    if isinstance(logic, list):
        for item in logic:
            yield from _references(item)
    elif isinstance(logic, dict):
        for operator, operand in logic.items():
            if operator in (SEGMENT, LIST):
                yield reference(operator, operand)
            elif operator == PREREQUISITE and isinstance(operand, list) and operand:
                yield reference(operator, operand[0])
            elif operator not in ("$condition", "$split", "variants"):
                yield from _references(operand)


class Part:
    """A flag, a segment or a prerequisite. Its definition never changes, so it can keep what is derived from that."""

    __slots__ = ("_references", "definition")

    def __init__(self, definition: Any) -> None:
        self.definition = definition
        self._references: tuple[str, ...] | None = None

    @property
    def references(self) -> tuple[str, ...]:
        if self._references is None:
            self._references = tuple(_references(self.definition))
        return self._references


P = TypeVar("P", bound=Part)


class _Shard(dict[str, P]):
    # By reference: the names of the parts that have it. It is built at the first need.
    _users: dict[str, list[str]] | None = None

    def users(self) -> dict[str, list[str]]:
        if self._users is None:
            users: dict[str, list[str]] = {}
            for name, part in self.items():
                for used in part.references:
                    users.setdefault(used, []).append(name)
            self._users = users
        return self._users


class Table(Generic[P]):
    """Never changes, so that a read sees one version. Versions share the shards in which they do not differ."""

    def __init__(self, shards: "list[_Shard[P]] | None" = None) -> None:
        self._shards = shards or [_Shard[P]()] * SHARDS

    def get(self, name: str) -> P | None:
        return self._shards[hash(name) % SHARDS].get(name)

    def items(self) -> list[tuple[str, P]]:
        """In the order of their names."""
        return sorted(item for shard in self._shards for item in shard.items())

    def updated(self, parts: Mapping[str, P], dropped: Iterable[str]) -> "Table[P]":
        shards = self._shards.copy()

        def copied_shard(name: str) -> _Shard[P]:
            number = hash(name) % SHARDS
            if shards[number] is self._shards[number]:
                shards[number] = _Shard(shards[number])
            return shards[number]

        for name in dropped:
            copied_shard(name).pop(name, None)
        for name, part in parts.items():
            copied_shard(name)[name] = part
        return Table(shards)

    def replaced_since(self, earlier: "Table[P]") -> Iterator[tuple[str, P | None, P | None]]:
        """The name, the earlier part and the present one, of each that was added, dropped or sent again."""
        for before, now in zip(earlier._shards, self._shards, strict=True):
            if before is not now:
                replaced = (name for name, part in now.items() if before.get(name) is not part)
                yield from ((name, before.get(name), now[name]) for name in replaced)
                yield from ((name, before[name], None) for name in before.keys() - now.keys())

    def users_of(self, references: set[str]) -> set[str]:
        """The names of the parts that have one of these references."""
        if not references:
            return set()
        indexes = (shard.users() for shard in self._shards)
        return {name for users in indexes for used in users.keys() & references for name in users[used]}
