"""Reads the APIs, messages and error codes of the native protocol from the Rust source.

A type or a serde attribute whose encoding is not known here raises `Unsupported`, so that no table is a guess.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import tree_sitter_rust
from tree_sitter import Language, Node, Parser

PARSER = Parser(Language(tree_sitter_rust.language()))
INTEGERS = ("u8", "u16", "u32", "u64", "i16", "i32", "i64")
PLAIN = {name: name for name in (*INTEGERS, "bool")} | {"String": "str"}
CONTAINERS = {"Option": ("opt", 1), "Vec": ("list", 1), "BTreeMap": ("map", 2), "Result": ("result", 2)}
# Frames carry these headers, which belong to no request or response.
STREAM_HEADERS = ("PushHeader", "CreditHeader", "ReplicaPushHeader")
NUMBERED = ({"into": "u8", "try_from": "u8"}, {"into": "u8", "from": "u8"})
# The attributes that cannot change an encoding. `derive` is checked separately.
NEUTRAL = ("derive", "default", "non_exhaustive", "expect", "error")


class Unsupported(Exception):
    """The source has a construct whose encoding this module does not know."""


@dataclass(frozen=True)
class Type:
    """`kind` is a primitive, a container of `items`, `bin` with an optional `size`, or `named` with a definition's `name`."""

    kind: str
    items: tuple[Type, ...] = ()
    name: str = ""
    size: int | None = None


@dataclass
class Field:
    name: str
    type: Type
    doc: str
    has_default: bool


@dataclass
class Struct:
    doc: str
    fields: list[Field]
    derives_default: bool


@dataclass
class Variant:
    """`tag` identifies the variant on the wire. It has named `fields`, an unnamed `content`, or neither."""

    name: str
    tag: int | str
    doc: str
    is_default: bool
    fields: list[Field] | None = None
    content: Type | None = None


@dataclass
class Enum:
    doc: str
    variants: list[Variant]


@dataclass
class Api:
    number: int
    name: str
    doc: str
    request: str
    response: str | None
    is_for_nodes: bool


@dataclass
class ErrorCode:
    code: int
    name: str
    doc: str
    is_retriable: bool


@dataclass
class Item:
    """A syntax node with the doc comment and the attributes that precede it."""

    node: Node
    doc: str = ""
    attributes: list[Node] = field(default_factory=list)

    def arguments(self, attribute: str) -> list[list[Node]]:
        lists = [node.child_by_field_name("arguments") for node in self.attributes if text(node.children[0]) == attribute]
        return [argument for tokens in lists if tokens for argument in split(tokens, ",")]

    def derives(self, trait: str) -> bool:
        return any(text(argument[-1]) == trait for argument in self.arguments("derive"))

    def is_default(self) -> bool:
        return any(text(node) == "default" for node in self.attributes)

    def serde(self, *known: str) -> dict[str, str]:
        """The serde options, all of which must be among `known`."""
        for node in self.attributes:
            if text(node.children[0]) not in (*NEUTRAL, "serde"):
                raise Unsupported(f"the attribute {text(node)}")
        options = {text(tokens[0]): text(tokens[-1]).strip('"') for tokens in self.arguments("serde")}
        if unknown := options.keys() - known:
            raise Unsupported(f"the serde options {sorted(unknown)}")
        return options


def text(node: Node) -> str:
    return (node.text or b"").decode()


def child(node: Node, name: str) -> Node:
    if not (found := node.child_by_field_name(name)):
        raise Unsupported(f"`{text(node)}`, which has no {name}")
    return found


def parse(source: str) -> Node:
    root = PARSER.parse(source.encode()).root_node
    if root.has_error:
        raise Unsupported(f"the syntax of {source[:80]!r}")
    return root


def descendants(node: Node) -> Iterator[Node]:
    for inner in node.named_children:
        yield inner
        yield from descendants(inner)


def split(tokens: Node, separator: str) -> list[list[Node]]:
    """The tokens between a pair of brackets, in groups."""
    groups: list[list[Node]] = [[]]
    for token in tokens.children[1:-1]:
        if text(token) == separator:
            groups.append([])
        else:
            groups[-1].append(token)
    return [group for group in groups if group]


def doc_of(nodes: list[Node]) -> str:
    return "".join(text(node)[3:].removeprefix(" ") for node in nodes if text(node).startswith("///")).strip()


def items(parent: Node) -> Iterator[Item]:
    before: list[Node] = []
    for node in parent.named_children:
        if node.type in ("line_comment", "attribute_item", "visibility_modifier"):
            before.append(node)
        else:
            yield Item(node, doc_of(before), [it.named_children[0] for it in before if it.type == "attribute_item"])
            before = []


def macro_rows(tokens: Node, pattern: str) -> Iterator[tuple[str, re.Match[str]]]:
    """The doc comment of each row of a macro's table, and the match of its tokens without blanks."""
    for row in split(tokens, ";"):
        code = "".join(text(token) for token in row if token.type != "line_comment")
        if not (match := re.fullmatch(pattern, code)):
            raise Unsupported(f"the row `{code}` of a macro")
        yield doc_of(row), match


class Protocol:
    """The APIs and error codes, and the `definitions` of all types that they use."""

    def __init__(self, root: Path) -> None:
        self.declarations: dict[str, Item] = {}
        self.macros: dict[str, list[Node]] = {}
        # The source text of each constant's value.
        self.constants: dict[str, str] = {}
        self.definitions: dict[str, Struct | Enum] = {}
        source = root / "protocol/src"
        files = [source / name for name in ("api.rs", "error.rs", "ids.rs", "limits.rs")]
        for path in files + sorted(source.glob("messages/**/*.rs")):
            self.declare(parse(path.read_text()))
        rows = macro_rows(self.macros["error_codes"][0], r"(\w+)=(\d+),(true|false)")
        self.errors = [ErrorCode(int(row[2]), row[1], doc, row[3] == "true") for doc, row in rows]
        for_nodes = apis_for_nodes(parse((root / "broker/native/src/admission.rs").read_text()))
        rows = macro_rows(self.macros["apis"][0], r'(\w+)=(\d+),"(\w+)":(\w+)=>(?:(\w+)|\(\))')
        self.apis = [Api(int(row[2]), row[3], doc, row[4], row[5], for_nodes[row[1]]) for doc, row in rows]
        for name in (*(name for api in self.apis for name in (api.request, api.response) if name), *STREAM_HEADERS, "Failure"):
            self.named(name)

    def declare(self, file: Node) -> None:
        for node in descendants(file):
            if node.type == "const_item" and (value := node.child_by_field_name("value")):
                self.constants[text(child(node, "name"))] = text(value)
        for item in items(file):
            node = item.node.named_children[0] if item.node.type == "expression_statement" else item.node
            if node.type in ("struct_item", "enum_item", "type_item"):
                name = text(child(node, "name"))
                if self.declarations.setdefault(name, item) is not item:
                    raise Unsupported(f"two types with the name {name}")
            elif node.type == "macro_invocation":
                self.macros.setdefault(text(child(node, "macro")), []).append(node.children[-1])

    def named(self, name: str) -> Type:
        """Resolves an alias or a wrapper. A structure or an enumeration is added to `definitions`."""
        if name in PLAIN:
            return Type(PLAIN[name])
        if name == "ErrorCode":
            # Its `Serialize` is written by hand.
            return Type("u16")
        try:
            if name not in self.definitions:
                definition = self.define(name)
                if isinstance(definition, Type):
                    return definition
                self.definitions[name] = definition
        except Unsupported as error:
            raise Unsupported(f"{name}: {error}") from None
        return Type("named", name=name)

    def define(self, name: str) -> Type | Struct | Enum:
        if not (item := self.declarations.get(name)):
            return self.named_enum(name)
        if item.node.type == "type_item":
            return self.type(child(item.node, "type"))
        if not (item.derives("Serialize") and item.derives("Deserialize")):
            raise Unsupported("a type that does not derive Serialize and Deserialize")
        if item.node.type == "enum_item":
            return self.enum(name, item)
        body = child(item.node, "body")
        if body.type == "field_declaration_list":
            item.serde()
            return Struct(item.doc, self.fields(body), item.derives("Default"))
        options = item.serde("transparent", "from")
        content = self.content(body)
        if "from" in options and content != self.type(child(parse(f"type T = {options['from']};").children[0], "type")):
            raise Unsupported("a wrapper that is read as another type than it is written")
        return content

    def type(self, node: Node, is_bytes: bool = False) -> Type:
        """`is_bytes`: the field has `with = "serde_bytes"`."""
        if is_bytes and text(node) == "Vec<u8>":
            return Type("bin")
        if is_bytes and node.type == "array_type" and text(child(node, "element")) == "u8":
            return Type("bin", size=int(text(child(node, "length"))))
        if node.type == "generic_type" and (container := CONTAINERS.get(text(child(node, "type")))):
            kind, count = container
            arguments = tuple(self.type(argument, is_bytes) for argument in child(node, "type_arguments").named_children)
            if len(arguments) == count and (kind == "opt" or not is_bytes):
                if kind != "result":
                    return Type(kind, arguments)
                if arguments[1].name == "Failure":
                    return Type(kind, arguments[:1])
        if not is_bytes:
            match node.type:
                case "unit_type":
                    return Type("nil")
                case "tuple_type":
                    return Type("tuple", tuple(map(self.type, node.named_children)))
                case "primitive_type" | "type_identifier":
                    return self.named(text(node))
                case "scoped_type_identifier" if text(child(node, "path")) in ("super", "crate"):
                    return self.named(text(child(node, "name")))
        raise Unsupported(f"the type {text(node)}")

    def member_type(self, node: Node, options: dict[str, str]) -> Type:
        if options.get("with", "serde_bytes") != "serde_bytes":
            raise Unsupported(f"the serializer {options['with']}")
        return self.type(node, "with" in options)

    def fields(self, body: Node) -> list[Field]:
        fields: list[Field] = []
        for item in items(body):
            name = text(child(item.node, "name"))
            options = item.serde("default", "skip_serializing_if", "with")
            has_default = "default" in options
            if options.get("default", "default") != "default":
                raise Unsupported(f"a function as the default of {name}")
            if not has_default and ("skip_serializing_if" in options or any(earlier.has_default for earlier in fields)):
                raise Unsupported(f"{name} has no default, although it may be omitted or follows a field with one")
            fields.append(Field(name, self.member_type(child(item.node, "type"), options), item.doc, has_default))
        return fields

    def content(self, body: Node) -> Type:
        """Unnamed fields: one is written as itself, and several as an array."""
        types = tuple(self.member_type(item.node, item.serde("with")) for item in items(body))
        return types[0] if len(types) == 1 else Type("tuple", types)

    def enum(self, name: str, item: Item) -> Enum:
        options = item.serde("into", "from", "try_from", "rename_all")
        if options not in (*NUMBERED, {}, {"rename_all": "lowercase"}):
            raise Unsupported(f"the serde options {options}")
        variants = []
        for case in items(child(item.node, "body")):
            # An alias is only read, never written.
            case.serde("alias")
            label = text(child(case.node, "name"))
            variant = Variant(label, label.lower() if "rename_all" in options else label, case.doc, case.is_default())
            if options in NUMBERED:
                variant.tag = self.number(name, case.node)
            elif (body := case.node.child_by_field_name("body")) and body.type == "field_declaration_list":
                variant.fields = self.fields(body)
            elif body:
                variant.content = self.content(body)
            variants.append(variant)
        return Enum(item.doc, variants)

    def number(self, enum: str, variant: Node) -> int:
        """The number that `wire_enum!` gives a variant, or else its discriminant."""
        for tokens in self.macros["wire_enum"]:
            if text(tokens.children[1]) == enum:
                numbers = {text(row[0]): int(text(row[-1])) for row in split(tokens.children[2], ",")}
                return numbers[text(child(variant, "name"))]
        return int(text(child(variant, "value")))

    def named_enum(self, name: str) -> Enum:
        for tokens in self.macros["named_enum"]:
            head = [token for token in tokens.children[1:-2] if token.type != "line_comment"]
            if list(map(text, head)) == ["pub", "enum", name]:
                rows = macro_rows(tokens.children[-2], r'(#\[default\])?(\w+)=(\d+),"\w+"')
                return Enum(doc_of(tokens.children), [Variant(row[2], int(row[3]), doc, bool(row[1])) for doc, row in rows])
        raise Unsupported("an unknown type")


def apis_for_nodes(admission: Node) -> dict[str, bool]:
    """For each variant of `Api`, whether the broker's `requirements` reserves it for nodes."""
    functions = [node for node in admission.named_children if node.type == "function_item"]
    (requirements,) = (node for node in functions if text(child(node, "name")) == "requirements")
    reserved: dict[str, bool] = {}
    for arm in descendants(requirements):
        if arm.type == "match_arm":
            senders = re.findall(r"Senders::(\w+)", text(child(arm, "value")))
            if senders not in (["Anyone"], ["Nodes"]):
                raise Unsupported(f"the senders of `{text(arm)}`")
            reserved |= dict.fromkeys(re.findall(r"Api::(\w+)", text(child(arm, "pattern"))), senders == ["Nodes"])
    return reserved
