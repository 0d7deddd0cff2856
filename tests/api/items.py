"""Parses a crate into modules and items. Imports and `impl` blocks stay unresolved."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import PurePosixPath

import tree_sitter_rust
from tree_sitter import Language, Node, Parser

from api import signatures
from api.signatures import normalized, signature, text
from api.sources import Reader

PARSER = Parser(Language(tree_sitter_rust.language()))
# The member of an exhaustive type or of a trait that names what other crates must match, construct or implement.
COMPLETE = "{}"
NAMED = {"function_item", "function_signature_item", "const_item", "static_item", "type_item", "associated_type"}
NAMED |= {"struct_item", "union_item", "enum_item", "trait_item", "mod_item"}


@dataclass(eq=False)
class Item:
    """The name of a function ends in `()`, that of a field starts with `.`, and that of an implemented trait `+`."""

    name: str
    signature: str
    parent: "Item | None"
    place: str
    public: bool = True
    hidden: bool = False
    generated: bool = False
    target: Node | None = None
    deref: "Item | None" = None
    members: dict[str, "Item"] = field(default_factory=dict)
    # Each import has a name (`*` for a glob), a path, and whether it is public and hidden.
    imports: list[tuple[str, list[str], bool, bool]] = field(default_factory=list)
    impls: list[tuple[Node, bool, str]] = field(default_factory=list)

    @property
    def root(self) -> "Item":
        return self.parent.root if self.parent else self

    def has_methods(self) -> bool:
        return self.name.endswith("()") or any(member.has_methods() for member in self.members.values())

    def add(self, name: str, signature: str, place: str, public: bool = True, hidden: bool = False) -> "Item":
        self.members[name] = Item(name, signature, self, place, public, hidden)
        return self.members[name]


def declarations(body: Node | None) -> Iterator[tuple[Node, str, bool]]:
    """Yields a body's nodes with their attributes and whether they are `pub`, as built by default on Linux."""
    attributes, public = "", False
    for node in body.named_children if body else []:
        if node.type == "attribute_item":
            attributes += re.sub(r"\s", "", text(node))
        elif node.type == "visibility_modifier":
            public = text(node) == "pub"
        elif not node.type.endswith("comment"):
            if not re.search(r"#\[cfg\((test\)|all\(test,|not\((unix|feature))", attributes):
                yield node, attributes, public or (node.child_count > 0 and text(node.child(0)) == "pub")
            attributes, public = "", False


def imported(node: Node, prefix: list[str]) -> Iterator[tuple[str, list[str]]]:
    if node.type in ("use_list", "scoped_use_list"):
        prefix = prefix + re.findall(r"[\w#]+", text(node.child_by_field_name("path")))
        for child, _, _ in declarations(node.child_by_field_name("list") or node):
            yield from imported(child, prefix)
        return
    written, _, alias = text(node).partition(" as ")
    path = prefix + [part for part in re.findall(r"[\w#]+", written) if part != "self" or not prefix]
    yield "*" if node.type == "use_wildcard" else alias or path[-1], path


def declare(parent: Item, node: Node, attributes: str, public: bool, file: str) -> Item:
    name = text(node.child_by_field_name("name")) + ("()" if node.type.startswith("function") else "")
    item = parent.add(name, signature(node), f"{file}:{node.start_point[0] + 1}", public, "doc(hidden)" in attributes)
    item.target = node.child_by_field_name("type") if node.type == "type_item" else None
    derived = re.findall(r"(\w+)(?:,|$)", ",".join(re.findall(r"derive\((.*?)\)", attributes)))
    for trait in derived + ["Display"] * ("Error" in derived):
        item.add(f"+{trait}", "", item.place)
    if node.type in ("struct_item", "union_item", "enum_item", "trait_item"):
        add_members(item, node, "#[non_exhaustive]" not in attributes, file)
    return item


def add_members(item: Item, node: Node, exhaustive: bool, file: str) -> None:
    complete = []
    for index, (child, attributes, public) in enumerate(declarations(node.child_by_field_name("body"))):
        name, place = text(child.child_by_field_name("name")), f"{file}:{child.start_point[0] + 1}"
        if node.type == "trait_item":
            if child.type not in NAMED:
                continue
            member = declare(item, child, attributes, True, file)
            if child.type == "function_item" or child.child_by_field_name("value"):
                continue
        elif node.type == "enum_item":
            member = item.add(name, signatures.field(child, "body"), place)
        elif child.type == "field_declaration":
            member = item.add(f".{name}", signatures.field(child, "type"), place, public)
        else:
            member = item.add(f".{index}", normalized(child), place, public)
        member.hidden = "doc(hidden)" in attributes
        complete.append(member)
    if exhaustive and all(member.public for member in complete):
        names = " ".join(sorted(member.name.lstrip(".") for member in complete))
        item.add(COMPLETE, names, item.place, hidden=any(member.hidden for member in complete))


def expanded(definition: Node, call: Node) -> Node:
    """Expands a macro that makes a public enum from rows of the form `Variant = ...;`."""
    variants = ", ".join(re.findall(r"^\s*(\w+) =", text(call), re.MULTILINE))
    body = text(definition.named_children[-1].child_by_field_name("right"))[1:-1]
    body = re.sub(r"(pub enum \w+) \{.*\}", rf"\1 {{ {variants} }}", body)
    return PARSER.parse(re.sub(r"\$\(.*?,\)\*", "", body).encode()).root_node


def fill(module: Item, body: Node, file: str, folder: PurePosixPath, read: Reader) -> None:
    macros = {}
    for node, attributes, public in declarations(body):
        if node.type == "ERROR":
            raise SystemExit(f"{file}:{node.start_point[0] + 1}: cannot parse this item")
        if node.type == "inner_attribute_item":
            module.hidden |= "doc(hidden)" in text(node)
        elif node.type == "use_declaration" and (argument := node.child_by_field_name("argument")):
            module.imports += [(*each, public, "doc(hidden)" in attributes) for each in imported(argument, [])]
        elif node.type == "impl_item":
            module.impls.append((node, "doc(hidden)" in attributes, file))
        elif node.type == "macro_definition" and re.search(r"pub enum \w+ \{ \$", text(node)):
            macros[text(node.child_by_field_name("name"))] = node
        elif node.type in ("macro_invocation", "expression_statement"):
            macro = text(node).partition("!")[0]
            module.generated |= macro in ("include", "tonic::include_proto")
            if macro in macros:
                fill(module, expanded(macros[macro], node), file, folder, read)
        elif node.type in NAMED:
            item = declare(module, node, attributes, public, file)
            if node.type == "mod_item" and (inline := node.child_by_field_name("body")):
                fill(item, inline, file, folder / item.name, read)
            elif node.type == "mod_item":
                flat = f"{folder / item.name}.rs"
                load(item, flat if read(flat) is not None else f"{folder / item.name}/mod.rs", folder / item.name, read)


def load(module: Item, file: str, folder: PurePosixPath, read: Reader) -> Item:
    if (source := read(file)) is None:
        raise SystemExit(f"{module.place}: cannot find {file}")
    fill(module, PARSER.parse(source).root_node, file, folder, read)
    return module
