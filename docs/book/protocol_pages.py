"""Makes the reference of the native protocol from the types that `wire_types` reads."""

import re

from wire_types import INTEGERS, Api, Enum, Field, Protocol, Struct, Type, Unsupported, Variant

MESSAGES = "protocol-messages.md"
INTRODUCTION = """# Protocol messages

This page is generated from the structures in `protocol/src/`. [The native protocol](protocol.md#headers) explains the notation
and the fields that many requests share. Only fields with a default may be omitted, and only at the end of a structure.
"""
# Rustdoc's links, and the names in code marks that may be constants or `None`.
REFERENCE = re.compile(r"\[(?P<label>[^\]]+)\]\([\w:]+\)|\[`(?P<path>[\w:]+)`\]|`(?P<name>None|[A-Z]+_[A-Z_]+)`")


def table(head: list[str], rows: list[list[str]]) -> str:
    lines = [head, ["---"] * len(head), *rows]
    return "".join("| " + " | ".join(" ".join(cell.split()).replace("|", r"\|") for cell in line) + " |\n" for line in lines)


def link(name: str) -> str:
    return f"[`{name}`]({MESSAGES}#{name.lower()})"


def notation(type: Type) -> str:
    items = [notation(item) for item in type.items]
    match type.kind:
        case "named":
            return link(type.name)
        case "bin" if type.size:
            return f"bin({type.size})"
        case "tuple":
            return f"({', '.join(items)})"
        case "map":
            return f"map {items[0]} to {items[1]}"
    return " ".join([type.kind, *items])


class Reference:
    def __init__(self, protocol: Protocol) -> None:
        self.protocol = protocol

    def with_tables(self, page: str) -> str:
        """Replaces each marker in a page of the manual with its table."""
        errors = [
            [str(error.code), f"`{error.name}`", "yes" if error.is_retriable else "no", self.prose(error.doc)]
            for error in self.protocol.errors
        ]
        tables = {
            "client APIs": self.apis([api for api in self.protocol.apis if not api.is_for_nodes]),
            "node APIs": self.apis([api for api in self.protocol.apis if api.is_for_nodes]),
            "error codes": table(["code", "name", "retriable", "meaning"], errors),
        }
        return re.sub(r"<!-- table of (.*) -->\n", lambda marker: tables[marker[1]], page)

    def messages(self) -> str:
        """The page with every structure and enumeration. Each API has a section with the types that it is the first to use."""
        page = [INTRODUCTION]
        pending = dict(self.protocol.definitions)

        def add(name: str) -> None:
            if definition := pending.pop(name, None):
                page.append(self.section(name, definition))
                for used in names_in(types_of(definition)):
                    add(used)

        for api in self.protocol.apis:
            senders = " It is [for nodes](node-protocol.md)." if api.is_for_nodes else ""
            response = link(api.response) if api.response else "none"
            page.append(f"## {api.name}\n\nAPI {api.number}. Request: {link(api.request)}. Response: {response}.{senders}\n")
            add(api.request)
            add(api.response or "")
        page.append("## Push and credit frames\n")
        while pending:
            add(next(reversed(pending)))
        return "\n".join(page)

    def apis(self, apis: list[Api]) -> str:
        rows = [
            [str(it.number), f"`{it.name}`", link(it.request), link(it.response) if it.response else "none", self.prose(it.doc)]
            for it in apis
        ]
        return table(["number", "name", "request", "response", "purpose"], rows)

    def section(self, name: str, definition: Struct | Enum) -> str:
        if isinstance(definition, Enum):
            rows = [[encoding(it), f"`{it.name}`", self.meaning(it)] for it in definition.variants]
            body = table(["encoding", "case", "meaning"], rows)
        elif definition.fields:
            rows = [[str(index), *self.cells(field)] for index, field in enumerate(definition.fields)]
            body = table(["#", "field", "type", "default", "meaning"], rows)
        else:
            body = "It has no fields, and is an empty array.\n"
        return f"### {name}\n\n{self.prose(definition.doc)}\n\n{body}"

    def cells(self, field: Field) -> list[str]:
        default = self.default(field.type) if field.has_default else ""
        return [f"`{field.name}`", notation(field.type), default, self.prose(field.doc)]

    def meaning(self, variant: Variant) -> str:
        def note(field: Field) -> str:
            default = f" Its default is {self.default(field.type)}." if field.has_default else ""
            return f"`{field.name}`: {self.prose(field.doc)}{default}"

        return " ".join([self.prose(variant.doc), *(note(it) for it in variant.fields or [] if it.doc or it.has_default)])

    def default(self, type: Type) -> str:
        defaults = dict.fromkeys(INTEGERS, "0") | dict.fromkeys(("str", "list", "map"), "empty") | {"opt": "nil", "bool": "false"}
        match self.protocol.definitions.get(type.name):
            case Enum(variants=variants) if marked := [variant for variant in variants if variant.is_default]:
                return encoding(marked[0])
            case Struct(fields=fields, derives_default=True):
                return f"({', '.join(self.default(field.type) for field in fields)})"
            case None if type.kind in defaults:
                return defaults[type.kind]
        raise Unsupported(f"the default of {type}")

    def prose(self, doc: str) -> str:
        """A doc comment for readers without the crate: constants become their values, and `None` becomes nil."""

        def replace(match: re.Match[str]) -> str:
            if match["label"]:
                return match["label"]
            path = re.sub(r"^(crate|super|Self)::", "", match["path"] or match["name"])
            value = self.protocol.constants.get(path.rpartition("::")[2], "")
            if path == "None":
                return "nil"
            if re.fullmatch(r"-?[\d_]+", value):
                return f"{int(value):,}"
            if re.fullmatch(r"""(["']).*\1""", value):
                return f"`{value[1:-1]}`"
            if value:
                raise Unsupported(f"the value of {path} in a doc comment")
            owner = path.partition("::")[0]
            return f"[`{path}`]({MESSAGES}#{owner.lower()})" if owner in self.protocol.definitions else f"`{path}`"

        return REFERENCE.sub(replace, doc)


def encoding(variant: Variant) -> str:
    if isinstance(variant.tag, int):
        return str(variant.tag)
    if variant.fields is not None:
        fields = ", ".join(f"`{field.name}` {notation(field.type)}" for field in variant.fields)
        return f'{{"{variant.tag}": ({fields})}}'
    return f'{{"{variant.tag}": {notation(variant.content)}}}' if variant.content else f'"{variant.tag}"'


def types_of(definition: Struct | Enum) -> list[Type]:
    if isinstance(definition, Struct):
        return [field.type for field in definition.fields]
    contents = [variant.content for variant in definition.variants if variant.content]
    return contents + [field.type for variant in definition.variants for field in variant.fields or []]


def names_in(types: list[Type]) -> list[str]:
    return [name for type in types for name in ([type.name] if type.name else names_in(list(type.items)))]
