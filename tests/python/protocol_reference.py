"""Checks the manual's generated reference of the native protocol against the compiled code.

The tests of `tidemark-protocol` keep two things equal to what that code does: `outline.txt`, and the fuzzer's seeds, which
are one encoded header of each request and response.
"""

import shutil
import sys
import tempfile
from pathlib import Path
from typing import Any

from tidemark_client import unpack

ROOT = Path(__file__).parents[2]
sys.path.append(str(ROOT / "docs/book"))
from protocol_pages import Reference  # noqa: E402
from wire_types import INTEGERS, STREAM_HEADERS, Enum, Field, Protocol, Struct, Type, Unsupported, Variant  # noqa: E402

REQUEST, RESPONSE = 1, 2
# Each replaces the field of `CreditHeader`, and has an encoding that the generator cannot know.
UNSUPPORTED_FIELDS = [
    "pub bytes: f64,",
    "pub bytes: Box<u32>,",
    "pub bytes: [u8; 4],",
    "pub bytes: other::Offset,",
    "pub bytes: Result<u32, String>,",
    "#[serde(flatten)] pub bytes: u32,",
    '#[serde(with = "other")] pub bytes: u32,',
    '#[serde(default = "other")] pub bytes: u32,',
    '#[serde(skip_serializing_if = "other")] pub bytes: u32,',
    "#[cfg_attr(test, serde(skip))] pub bytes: u32,",
    "#[serde(default)] pub bytes: u32, pub more: u32,",
]


def required(fields: list[Field]) -> int:
    return sum(not field.has_default for field in fields)


def outline(protocol: Protocol) -> set[str]:
    """The lines of `outline.txt`, according to the generator."""
    lines = {f"api {api.name} {api.number}" for api in protocol.apis}
    lines |= {f"error {error.name} {error.code} {str(error.is_retriable).lower()}" for error in protocol.errors}
    for name, definition in protocol.definitions.items():
        if isinstance(definition, Struct):
            names = [field.name for field in definition.fields]
            lines.add(" ".join(["struct", name, str(required(definition.fields)), *names]))
            continue
        lines.add(" ".join(["enum", name, *(f"{variant.tag}={variant.name}" for variant in definition.variants)]))
        for variant in definition.variants:
            lines.add(" ".join(["case", name, variant.name, *(field.name for field in variant.fields or [])]))
    return lines


def fits(protocol: Protocol, expected: Type, value: Any) -> bool:
    """Whether a decoded MessagePack value has this type, by the notation of the manual."""

    def all_fit(types: list[Type], values: list[Any]) -> bool:
        return all(fits(protocol, one, element) for one, element in zip(types, values, strict=False))

    def fits_fields(fields: list[Field], values: Any) -> bool:
        has_length = isinstance(values, list) and required(fields) <= len(values) <= len(fields)
        return has_length and all_fit([field.type for field in fields], values)

    def fits_variant(variant: Variant) -> bool:
        if variant.fields is None and not variant.content:
            return type(value) is type(variant.tag) and bool(value == variant.tag)
        if not isinstance(value, dict) or list(value) != [variant.tag]:
            return False
        content = value[variant.tag]
        return fits(protocol, variant.content, content) if variant.content else fits_fields(variant.fields or [], content)

    items = list(expected.items)
    match expected.kind, protocol.definitions.get(expected.name), value:
        case _, Struct(fields=fields), _:
            return fits_fields(fields, value)
        case _, Enum(variants=variants), _:
            return any(map(fits_variant, variants))
        case ("nil" | "opt", _, None) | ("bool", _, bool()) | ("str", _, str()):
            return True
        case "opt", _, _:
            return fits(protocol, items[0], value)
        case "bin", _, bytes():
            return expected.size in (None, len(value))
        case "list", _, list():
            return all_fit(items * len(value), value)
        case "tuple", _, list():
            return len(value) == len(items) and all_fit(items, value)
        case "map", _, dict():
            return all(all_fit(items, list(entry)) for entry in value.items())
        case "result", _, {"Ok": content}:
            return fits(protocol, items[0], content)
        case "result", _, {"Err": failure}:
            return fits(protocol, Type("named", name="Failure"), failure)
        case kind, _, _ if kind in INTEGERS and type(value) is int:
            count = 1 << int(kind[1:])
            return bool(0 <= value + (count // 2 if kind[0] == "i" else 0) < count)
    return False


def check_outline(protocol: Protocol) -> None:
    compiled = set((ROOT / "protocol/tests/protocol/document/outline.txt").read_text().splitlines())
    generated = outline(protocol)
    assert compiled <= generated, f"the reference lacks {sorted(compiled - generated)}"
    invented = [line for line in generated - compiled if line.startswith(("api ", "error "))]
    assert not invented, f"the code lacks {invented}"


def check_seeds(protocol: Protocol) -> None:
    seeds = {path.name: path.read_bytes() for path in (ROOT / "protocol/fuzz/corpus/message").iterdir()}
    for api in protocol.apis:
        assert seeds[api.request][:2] == bytes([api.number, REQUEST]), f"{api.request} is not the request of {api.name}"
    requests = {api.request for api in protocol.apis}
    responses = {api.number: api.response for api in protocol.apis}
    assert seeds.keys() == {*requests, *filter(None, responses.values()), *STREAM_HEADERS}, "each header needs one seed"
    for name, seed in seeds.items():
        expected = Type("named", name=name)
        if seed[1] == RESPONSE:
            assert responses[seed[0]] == name, f"{name} is not the response of API {seed[0]}"
            expected = Type("result", (expected,))
        assert fits(protocol, expected, unpack(seed[2:])), f"the reference does not describe this {name}: {unpack(seed[2:])}"


def check_pages(protocol: Protocol) -> None:
    reference = Reference(protocol)
    tables = "".join(reference.with_tables((ROOT / "docs" / page).read_text()) for page in ("protocol.md", "node-protocol.md"))
    rows = [f"| {api.number} | `{api.name}` |" for api in protocol.apis]
    for row in rows + [f"| {error.code} | `{error.name}` |" for error in protocol.errors]:
        assert tables.count(row) == 1, f"the pages need the row {row} once"
    messages = reference.messages()
    for name in protocol.definitions:
        assert messages.count(f"\n### {name}\n") == 1, f"the page of messages needs {name} once"


def check_refusals() -> None:
    with tempfile.TemporaryDirectory() as copy:
        for folder in ("protocol/src", "broker/native/src"):
            shutil.copytree(ROOT / folder, Path(copy, folder))
        data = Path(copy, "protocol/src/messages/data.rs")
        source = data.read_text()
        changes = [("pub bytes: u32,", field) for field in UNSUPPORTED_FIELDS]
        changes += [(item, f"#[serde(untagged)] {item}") for item in ("pub enum Acks", "pub struct CreditHeader")]
        for old, new in changes:
            data.write_text(source.replace(old, new))
            try:
                Protocol(Path(copy))
            except Unsupported:
                continue
            raise AssertionError(f"the generator accepts `{new}`")


def main() -> None:
    protocol = Protocol(ROOT)
    check_outline(protocol)
    check_seeds(protocol)
    check_pages(protocol)
    check_refusals()
    print("ok")


if __name__ == "__main__":
    main()
