"""Kafka, Flink and the clients that the scenarios run. Each is installed in target/long/mirror when it is first needed."""

import functools
import subprocess
import sys
import zlib
from pathlib import Path

from clusters import JAVA

ROOT = Path(__file__).resolve().parents[3]
INSTALLED = ROOT / "target/long/mirror"


def class_path(project: str, *definitions: str) -> str:
    """The classes and jars of a Maven project in tests/java. They are built again when its files have changed."""
    directory = ROOT / "tests/java" / project
    sources = sorted([*directory.glob("*.java"), *directory.glob("src/**/*.java")])
    inputs = b"".join([*(path.read_bytes() for path in [directory / "pom.xml", *sources]), *map(str.encode, definitions)])
    built = INSTALLED / f"{directory.name}-{zlib.crc32(inputs):08x}"
    if not (built / "complete").exists():
        maven = ["mvn", "--quiet", "--batch-mode", "dependency:build-classpath", "--file", str(directory / "pom.xml")]
        subprocess.run([*maven, f"-Doutput={built}", f"-Dmdep.outputFile={built}/jars", *definitions], check=True)
        if sources:
            javac(built / "classes", (built / "jars").read_text(), *sources)
        (built / "complete").touch()
    return f"{built}/classes:{(built / 'jars').read_text()}"


def javac(classes: Path, jars: str, *sources: Path) -> None:
    subprocess.run(["javac", "-J-XX:TieredStopAtLevel=1", "-proc:none", "-cp", jars, "-d", classes, *sources], check=True)


def java(project: str, main_class: str) -> list[str]:
    return [*JAVA, "-cp", class_path(project), main_class]


def java_scenarios() -> list[str]:
    return java(".", "tidemark.Main")


@functools.cache
def kafka_go() -> list[str]:
    subprocess.run(["go", "build", "-C", ROOT / "tests/go", "-o", INSTALLED / "kafka-go", "./reader"], check=True)
    return [str(INSTALLED / "kafka-go")]


def kafka_python() -> list[str]:
    """Version 2.0.2, which many applications pin, and which delivers control records as if they were data."""
    package = INSTALLED / "kafka-python-2.0.2"
    if not package.exists():
        install = ["-m", "pip", "install", "--quiet", "--only-binary=:all:", "--target", str(package)]
        subprocess.run([sys.executable, *install, "kafka-python==2.0.2"], check=True)
    # This version cannot be imported from Python 3.12 on, so it runs on Debian's.
    return ["env", f"PYTHONPATH={package}", "/usr/bin/python3", "-B", str(Path(__file__).with_name("kafka_python_reader.py"))]
