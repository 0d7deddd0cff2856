"""Prints syntax without what callers cannot see: argument names, path prefixes, lifetimes' names and layout."""

import re

from tree_sitter import Node

IGNORED = {"attribute_item", "line_comment", "block_comment", "visibility_modifier"}


def text(node: Node | None) -> str:
    return (node.text or b"").decode() if node else ""


def field(node: Node, name: str) -> str:
    return normalized(node.child_by_field_name(name))


def tokens(node: Node) -> list[str]:
    if node.type in IGNORED:
        return []
    if not node.child_count:
        return [text(node)]
    if node.type in ("scoped_type_identifier", "scoped_identifier"):
        return [field(node, "name")]
    if node.type == "parameter":
        return [field(node, "type")]
    if node.type == "self_parameter" and not text(node).startswith("&"):
        return ["self"]
    if node.type == "lifetime":
        return ["'static" if text(node) == "'static" else "'_"]
    return [token for child in node.children for token in tokens(child)]


def normalized(node: Node | None) -> str:
    line = re.sub(r"(?<!\w) | (?!\w)", "", " ".join(tokens(node))) if node else ""
    line = re.sub(r"(?<=[&<,])'_[ ,]?", "", line).replace("use<>", "use< >").replace("<>", "")
    line = re.sub(r",(?=[)>}]|$)", "", line)
    return re.sub(r"([,:;]) ?", r"\1 ", re.sub(r" ?(->|[+=]) ?", r" \1 ", line))


def bounds(node: Node) -> str:
    return "".join(f" {normalized(child)}" for child in node.children if child.type == "where_clause")


def function(node: Node) -> str:
    modifiers = "".join(f"{text(child)} " for child in node.children if child.type == "function_modifiers")
    returned = field(node, "return_type")
    result = f" -> {returned}" if returned not in ("", "()") else ""
    return f"{modifiers}fn{field(node, 'type_parameters')}{field(node, 'parameters')}{result}{bounds(node)}"


def signature(node: Node) -> str:
    """The signature of an item, without its name and members."""
    if node.type.startswith("function_"):
        return function(node)
    head = node.type.removesuffix("_item").removeprefix("associated_") + field(node, "type_parameters")
    return f"{head}{field(node, 'bounds')} {field(node, 'type')}".strip() + bounds(node)
