"""A user's project outside the checkout, with no Rust or Docker on PATH, and checks for what tests leave behind there."""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from processes import environment

REPOSITORY = Path(__file__).resolve().parents[3]
COMMAND_TIMEOUT_S = 900
CLEANUP_TIMEOUT_S = 60


class Sandbox:
    def __init__(self, root: Path) -> None:
        self.root = root
        self.project, self.temporary, self.home, self.tools = (root / name for name in ("project", "tmp", "home", "tools"))
        for directory in (self.project, self.temporary, self.home, self.tools):
            directory.mkdir()
        for name in ("node", "npm", "sh"):
            found = shutil.which(name)
            assert found, f"this suite needs {name}"
            (self.tools / name).symlink_to(found)
        path = os.pathsep.join(map(str, [root / "venv/bin", self.project / "node_modules/.bin", self.tools]))
        self.variables = {"PATH": path, "HOME": str(self.home), "TMPDIR": str(self.temporary), "NODE_DISABLE_COMPILE_CACHE": "1"}

    def install(self, *command: str | Path, **variables: str) -> None:
        """Installers keep the caller's variables, which may configure registries and caches."""
        inherited = environment({"PATH": self.variables["PATH"], "PYTHONPATH": "", **variables})
        subprocess.run(command, cwd=self.project, env=inherited, check=True, timeout=COMMAND_TIMEOUT_S)

    def run(self, *command: str | Path, **variables: str) -> str:
        """Returns the output of a command that must succeed and leave nothing behind."""
        log = self.root / "output"
        with self.started(log, *command, **variables) as process:
            status = process.wait(COMMAND_TIMEOUT_S)
            assert status == 0, f"{command} exited with {status}"
            self.await_cleanup()
        return log.read_text()

    @contextlib.contextmanager
    def started(self, log: Path, *command: str | Path, **variables: str) -> Iterator[subprocess.Popen[bytes]]:
        """Runs the command in its own process group, and shows its output if the block fails."""
        with log.open("wb") as file:
            process = subprocess.Popen(
                command,
                cwd=self.project,
                env=self.variables | variables,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                start_new_session=True,
            )
        try:
            yield process
        except BaseException:
            print(log.read_text(errors="replace"))
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            raise
        finally:
            process.wait()

    def processes(self) -> list[str]:
        """The command lines of the processes whose program or working directory is in the sandbox."""
        found = []
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if any((process / link).readlink().is_relative_to(self.root) for link in ("exe", "cwd")):
                    found.append((process / "cmdline").read_text().replace("\0", " "))
        return found

    def files(self) -> list[Path]:
        """Vitest leaves files of its own when it is killed, so the names are checked."""
        return [path for directory in (self.temporary, self.home, self.project) for path in directory.glob("*tidemark*")]

    def await_cleanup(self) -> None:
        deadline = time.monotonic() + CLEANUP_TIMEOUT_S
        while left := [*self.processes(), *self.files()]:
            assert time.monotonic() < deadline, f"left behind: {left}"
            time.sleep(0.05)

    def copy_guide(self, pattern: str) -> list[str]:
        """Copies the guide's examples whose names match. The code that its page shows must be one of the examples."""
        guides = REPOSITORY / "docs/guides"
        examples = guides / "examples/testing"
        sources = [file.read_text() for file in examples.glob("*.*")]
        for block in re.findall(r"^```(?:python|js)\n(.*?)^```", (guides / "testing.md").read_text(), re.MULTILINE | re.DOTALL):
            assert block in sources, f"no file in {examples} is:\n{block}"
        names = sorted(file.name for file in examples.glob(pattern))
        assert names, f"no example matches {pattern}"
        for name in names:
            shutil.copy(examples / name, self.project)
        return names
