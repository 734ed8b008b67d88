"""Generates `.proto` files that mix maps, nested types, oneofs, services and options, and a value for each message.

All messages have a string as field 1, under different names. A record that is taken for another message therefore decodes
without an error, and only its JSON tells.
"""

import itertools
import random
from typing import Any

SCALARS: dict[str, Any] = {"string": "é text", "int32": -7, "uint32": 7, "sint32": -8, "fixed32": 9, "bool": True, "double": 1.5}
HEADER = """syntax = "proto3";
package {package};
import "google/protobuf/descriptor.proto";
import "google/protobuf/timestamp.proto";
option java_multiple_files = true;
extend google.protobuf.FieldOptions {{ string note = {number}; }}
"""


class ProtoFile:
    def __init__(self, seed: int) -> None:
        self.random, self.serials = random.Random(seed), itertools.count()
        self.module, self.package = f"generated{seed}", f"org.example.shop.v{seed}"
        # By the full name of the message.
        self.values: dict[str, dict[str, Any]] = {}
        messages = [self.message(self.package, 0) for _ in range(self.random.randint(1, 2))]
        self.text = HEADER.format(package=self.package, number=50_000 + seed) + "\n".join(messages)
        self.text += f"\n{self.service()}"

    def name(self, prefix: str) -> str:
        return f"{prefix}{next(self.serials)}"

    def options(self) -> str:
        return self.random.choice(["", "", " [deprecated = true]", f' [({self.package}.note) = "a \\"note\\""]'])

    def kind(self) -> tuple[str, Any]:
        """The type of a field, and a value of it."""
        kinds: list[tuple[str, Any]] = [*SCALARS.items(), ("google.protobuf.Timestamp", "2026-01-31T12:30:00Z")]
        smallest = sorted(self.values.items(), key=lambda it: len(str(it[1])))[:3]
        kind, value = self.random.choice(kinds + [(f".{name}", value) for name, value in smallest])
        return kind, value

    def message(self, scope: str, depth: int) -> str:
        name, first, numbers = self.name("M"), self.name("id"), itertools.count(2)
        value: dict[str, Any] = {first: name}
        lines = [f"string {first} = 1;"]
        parts = self.random.choices(["field", "repeated", "optional", "map", "oneof", "enum"], k=self.random.randint(0, 4))
        if depth < 2:
            parts += ["map", "message", "message"] if depth == 0 else self.random.choice([[], ["map", "message"]])
        self.random.shuffle(parts)
        for part in parts:
            field, (kind, sample) = self.name("f"), self.kind()
            end = f"{field} = {next(numbers)}{self.options()};"
            if part == "message":
                lines.append(self.message(f"{scope}.{name}", depth + 1))
            elif part == "enum":
                enum = self.name("E")
                lines.append(f"enum {enum} {{ {enum}_NONE = 0; {enum}_SOME = 1; }} {enum} {end}")
                value[field] = f"{enum}_SOME"
            elif part == "oneof":
                lines.append(f"oneof {self.name('o')} {{ {kind} {end} string {self.name('f')} = {next(numbers)}; }}")
                value[field] = sample
            elif part == "map":
                lines.append(f"map<{self.random.choice(['string', 'int32'])}, {kind}> {end}")
                value[field] = {"3": sample}
            else:
                lines.append(f"{'' if part == 'field' else part} {kind} {end}")
                value[field] = [sample, sample] if part == "repeated" else sample
        self.values[f"{scope}.{name}"] = value
        return "\n".join([f"message {name} {{", *lines, "}"])

    def service(self) -> str:
        def argument() -> str:
            return f"({self.random.choice(['', 'stream '])}.{self.random.choice(list(self.values))})"

        ends = self.random.choices([";", "{}", "{ option deprecated = true; }"], [4, 4, 1], k=self.random.randint(1, 8))
        methods = [f"rpc {self.name('Call')}{argument()} returns {argument()} {end}" for end in ends]
        return "\n".join(["service Shop {", *methods, "}"])
