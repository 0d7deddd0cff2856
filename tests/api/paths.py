"""Follows imports, aliases and `impl` blocks to list every public path of a workspace."""

import re
from collections.abc import Iterator
from pathlib import PurePosixPath
from typing import NamedTuple

from tree_sitter import Node

from api.items import NAMED, Item, declarations, declare, load
from api.signatures import field, text
from api.sources import Reader, libraries

Path = tuple[str, ...]


class Binding(NamedTuple):
    item: Item
    public: bool
    hidden: bool
    place: str


class Workspace:
    def __init__(self, read: Reader) -> None:
        self.crates = {
            name: load(Item(name, "mod", None, file), file, PurePosixPath(file).parent, read)
            for name, file in libraries(read).items()
        }
        self.searching: set[tuple[Item, str]] = set()
        for crate in self.crates.values():
            self.attach_impls(crate)

    def lookup(self, scope: Item, name: str) -> dict[str, Binding]:
        """What a name means in a scope. It can be both a function and a module."""
        own = (scope.members[key] for key in (name, f"{name}()") if key in scope.members)
        found = {item.name: Binding(item, item.public, item.hidden, item.place) for item in own}
        if (scope, name) in self.searching:
            return found
        self.searching.add((scope, name))
        for wanted in (name, "*"):
            for alias, path, public, hidden in scope.imports:
                if alias != wanted:
                    continue
                for key, source in self.resolve(scope, path + [name] * (alias == "*")).items():
                    if alias == "*" and (source.item.signature == "extern" or (public and not source.public)):
                        continue
                    if source.public or not public:
                        binding = Binding(source.item, public, hidden or source.hidden, f"use in {scope.place}")
                        found.setdefault(name + "()" * key.endswith("()"), binding)
        self.searching.remove((scope, name))
        return found

    def resolve(self, scope: Item, path: list[str]) -> dict[str, Binding]:
        """What a path means. Items of dependencies and generated code are known only by name, as `extern`."""
        found: dict[str, Binding] = {}
        for index, name in enumerate(path):
            special = {"crate": scope.root, "self": scope, "super": scope.parent}.get(name)
            found = {} if special else self.lookup(scope, name)
            if name not in found and (module := special or (self.crates.get(name) if index == 0 else None)):
                found[name] = Binding(module, True, False, module.place)
            if not found or (name not in found and index < len(path) - 1):
                item = Item(name, "extern", scope, scope.place, generated=scope.generated)
                if scope.generated and index > 0:
                    scope.members[name] = item
                found = {name: Binding(item, True, False, item.place)}
            scope = found[name].item if name in found else scope
        return found

    def type_of(self, scope: Item, node: Node | None) -> Item | None:
        """The workspace's type or trait that a node names, through aliases."""
        if not (written := re.fullmatch(r"([\w:]+)(<.*>)?", text(node), re.DOTALL)):
            return None
        path = written[1].split("::")
        binding = self.resolve(scope, path).get(path[-1])
        if not binding or (binding.item.signature == "extern" and not binding.item.generated):
            return None
        item = binding.item
        return self.type_of(item.parent, item.target) if item.target and item.parent else item

    def attach_impls(self, module: Item) -> None:
        for node, hidden, file in module.impls:
            owner = self.type_of(module, node.child_by_field_name("type"))
            body = [each for each in declarations(node.child_by_field_name("body")) if each[0].type in NAMED]
            if trait := node.child_by_field_name("trait"):
                name, arguments = field(node, "trait"), trait.child_by_field_name("type_arguments")
                if not owner and arguments:
                    owner = self.type_of(module, arguments.named_children[0])
                    name += f" for {field(node, 'type')}"
                if owner and name == "Deref":
                    target = next(n.child_by_field_name("type") for n, _, _ in body if n.type == "type_item")
                    if target and (pointee := re.match("(Arc|Box)<", text(target)) and target.named_children[-1]):
                        target = pointee.named_children[0]
                    owner.deref = self.type_of(module, target)
                local = self.type_of(module, trait)
                if owner and name not in ("Send", "Sync", "Drop") and (not local or local.public):
                    types = (f"{field(n, 'name')} = {field(n, 'type')}" for n, _, _ in body if n.type == "type_item")
                    hidden |= bool(local and local.hidden)
                    owner.add(f"+{name}", ", ".join(sorted(types)), f"{file}:{node.start_point[0] + 1}", True, hidden)
            elif owner:
                for child, attributes, public in body:
                    member = declare(owner, child, attributes, public, file)
                    member.hidden |= hidden
                    member.signature = re.sub(rf"\b{owner.name}\b(?!<)", "Self", member.signature)
        for inner in list(module.members.values()):
            if inner.signature == "mod":
                self.attach_impls(inner)

    def names(self, scope: Item, seen: frozenset[Item] = frozenset()) -> set[str]:
        found = {name.removesuffix("()") for name in scope.members}
        for alias, path, public, _ in scope.imports:
            if public and alias != "*":
                found.add(alias)
            elif public and scope not in seen and (source := self.resolve(scope, path).get(path[-1])):
                found |= self.names(source.item, seen | {scope})
        return found - {"_"}

    def walk(self, path: Path, binding: Binding, outer: tuple[Item, ...] = ()) -> Iterator[tuple[Path, Binding]]:
        scope = binding.item
        if scope.target and scope.parent and (aliased := self.type_of(scope.parent, scope.target)):
            binding = binding if "<" in scope.signature else binding._replace(item=aliased)
            scope = aliased
        yield path, binding
        for name in sorted(self.names(scope)) if scope not in outer else []:
            for key, member in self.lookup(scope, name).items():
                is_generated = member.item.generated and member.item.parent is scope and member.item.signature != "mod"
                if member.public and (not is_generated or member.item.has_methods()):
                    member = member._replace(hidden=member.hidden or binding.hidden)
                    yield from self.walk((*path, key), member, (*outer, scope))
        # Fields and methods that moved behind `Deref` still work. They count as hidden: they are not new.
        taken = set(scope.members)
        while (inner := scope.deref) and inner not in outer:
            for key, item in inner.members.items():
                if key not in taken and item.public and re.search(r"^\.|\(&(mut )?self", key + item.signature):
                    yield (*path, key), Binding(item, True, True, item.place)
            taken |= set(inner.members)
            scope, outer = inner, (*outer, inner)


def public_paths(read: Reader) -> dict[Path, Binding]:
    """Every path that another crate can name, including the hidden ones."""
    workspace = Workspace(read)
    roots = (((name,), Binding(crate, True, crate.hidden, crate.place)) for name, crate in workspace.crates.items())
    return {path: binding for root in roots for path, binding in workspace.walk(*root)}
