"""A JVM that runs Streams instances and Kafka's tools on request. Its other half is `tidemark.Instances` in tests/java."""

import contextlib
import json
import subprocess
from pathlib import Path
from typing import Any

from processes import die_with_parent, environment
from third_party import java_scenarios


class Jvm:
    def __init__(self, log: Path, operator_file: Path, stack: contextlib.ExitStack) -> None:
        self.log = log
        java, *arguments = java_scenarios()
        options = ["-Xms32m", "-Dorg.slf4j.simpleLogger.cacheOutputStream=true", "-Dorg.slf4j.simpleLogger.showDateTime=true"]
        with log.open("ab") as file:
            self.process = subprocess.Popen(
                [java, *options, *arguments, "instances", operator_file],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=file,
                text=True,
                env=environment({}),
                preexec_fn=die_with_parent,
            )
        stack.callback(self.kill)

    def ask(self, *words: object) -> Any:
        assert self.process.stdin and self.process.stdout
        print(*words, sep="\t", file=self.process.stdin, flush=True)
        response = self.process.stdout.readline()
        assert response, f"the JVM has ended; see {self.log.name}"
        return json.loads(response)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
