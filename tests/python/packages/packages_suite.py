"""Installs the wheel and the npm package as a user does, and runs tests with them.

The tests are docs/guides/examples/testing/, installed/ beside this file, and tests/javascript/packages/.
"""

import argparse
import contextlib
import json
import os
import platform
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
import zipfile
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from processes import wait_until
from sandbox import REPOSITORY, Sandbox

HERE = Path(__file__).resolve().parent
PACKAGE_BYTES_MAX = 30_000_000
PYTHON_PACKAGES = """pytest==9.2.0 pytest-xdist==3.9.0 confluent-kafka[avro,schemaregistry]==2.16.2 kafka-python==3.0.13
    mypy==2.5.0 uv==0.14.1""".split()
NODE_PACKAGES = """jest@30.5.2 vitest@5.1.2 kafkajs@2.2.4 @kafkajs/confluent-schema-registry@4.1.0 typescript@7.1.2
    @types/node@26.6.13""".split()
PIP_INSTALL = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
PYTEST = ["pytest", "-q", "--strict-markers", "--basetemp", "../pytest"]
JEST = ["jest", "--cacheDirectory", "../jest"]
VITEST = ["vitest", "run", "--globals"]
SMOKE_TEST = """import tidemark
with tidemark.start() as cluster:
    cluster.cli("topic", "create", "orders")
    print(open(f"/proc/{cluster.nodes[0].pid}/maps").read())"""


@dataclass
class Suite:
    sandbox: Sandbox
    wheel: Path
    tarball: Path
    oldest_python: str

    @cached_property
    def python(self) -> Sandbox:
        """The sandbox, with the wheel in a virtual environment."""
        self.sandbox.install(sys.executable, "-m", "venv", "../venv")
        self.sandbox.install("python", *PIP_INSTALL, "--no-index", self.wheel)
        self.sandbox.install("python", *PIP_INSTALL, "--only-binary=:all:", "--no-compile", *PYTHON_PACKAGES)
        shutil.copytree(HERE / "installed", self.sandbox.project / "python")
        return self.sandbox

    @cached_property
    def node(self) -> Sandbox:
        """The sandbox, with the npm package."""
        (self.sandbox.project / "package.json").write_text("{}")
        install = ["npm", "install", "--save-dev", "--no-audit", "--no-fund", "--ignore-scripts", "--loglevel", "error"]
        self.sandbox.install(*install, "--offline", "--cache", "../empty-cache", self.tarball)
        self.sandbox.install(*install, "--prefer-offline", *NODE_PACKAGES)
        shutil.copytree(REPOSITORY / "tests/javascript/packages", self.sandbox.project / "node")
        return self.sandbox


def pytest(suite: Suite) -> None:
    sandbox = suite.python
    guide = sandbox.copy_guide("*.py")
    print(sandbox.run(*PYTEST, "-n", "4", "python", *guide).splitlines()[-1])
    sandbox.run("mypy", "--strict", *guide)
    assert sandbox.run("tidemarkd", "--version", PATH=str(sandbox.root / "venv/bin")).startswith("tidemarkd ")


def installers(suite: Suite) -> None:
    """Each installation runs its own programs, although another one is on PATH."""
    sandbox, base = suite.python, suite.sandbox.root / "installed"
    pip = [sys.executable, *PIP_INSTALL, "--no-index", "--ignore-installed", "--no-warn-script-location", str(suite.wheel)]
    pip += ["--break-system-packages", "--root-user-action=ignore"]
    uv = ["uv", "--quiet", "--offline", "--cache-dir", str(base / "cache")]
    uv_pip = [*uv, "pip", "install", "--python", sys.executable, str(suite.wheel)]
    site = base / f"lib/python3.{sys.version_info.minor}/site-packages"
    for install, variables in [
        ([*pip, "--user"], {"PYTHONUSERBASE": str(base)}),
        ([*pip, f"--target={base}"], {"PYTHONPATH": str(base)}),
        ([*pip, f"--prefix={base}"], {"PYTHONPATH": str(site)}),
        ([*uv_pip, f"--target={base}"], {"PYTHONPATH": str(base)}),
        ([*uv_pip, f"--prefix={base}", "--link-mode=symlink"], {"PYTHONPATH": str(site)}),
    ]:
        sandbox.install(*install, **variables)
        assert str(base) in sandbox.run(sys.executable, "-c", SMOKE_TEST, **variables), install
        shutil.rmtree(base)
    run = [*uv, "run", "--no-project", "--python", sys.executable, "--with", str(suite.wheel)]
    assert str(base) in sandbox.run(*run, "python", "-c", SMOKE_TEST)
    shutil.rmtree(base)


def oldest_python(suite: Suite) -> None:
    sandbox, python = suite.python, suite.sandbox.root / "oldest/bin/python"
    sandbox.install(suite.oldest_python, "-m", "venv", python.parents[1])
    sandbox.install(python, *PIP_INSTALL, suite.wheel, "pytest==7.4.4")
    summary = sandbox.run(python, "-m", *PYTEST, "python/test_lifecycle.py", "python/test_plugin.py").splitlines()[-1]
    print(sandbox.run(python, "--version").strip(), summary)


def node(suite: Suite) -> None:
    sandbox = suite.node
    guide = sandbox.copy_guide("*js")
    tests = [name for name in guide if ".test." in name]
    guide_specs = [name for name in guide if ".spec." in name]
    assert tests and guide_specs, f"the guide lacks a test for one of the runners: {guide}"
    output = sandbox.run("node", "--test", "--test-reporter=tap", "node/clients.test.mjs", "node/lifecycle.test.cjs", *tests)
    print(*(line for line in output.splitlines() if line.startswith(("# pass", "# fail"))))
    specs = ["node/runners.spec.js", *guide_specs]
    # Jest kills a worker that lingers. With --detectOpenHandles there are none, and the process must exit by itself.
    for option in ("--maxWorkers=2", "--detectOpenHandles"):
        output = sandbox.run(*JEST, "--testTimeout=60000", option, *specs)
        assert "open handle" not in output, output
    for pool in ("forks", "threads"):
        output = sandbox.run(*VITEST, "--testTimeout=60000", "--hookTimeout=60000", f"--pool={pool}", *specs)
        assert "close timed out" not in output, output
    sandbox.run("tsc", "--strict", "--module", "node16", "--target", "es2022", "--types", "node", "node/using.mts")
    sandbox.run("node", "node/using.mjs")
    assert sandbox.run("tidemarkd", "--version", PATH=str(sandbox.project / "node_modules/.bin")).startswith("tidemarkd ")


def killed_runners(suite: Suite) -> None:
    """Sends SIGKILL to runners whose tests have clusters."""

    def kill_before_workers(runner: int, number: int) -> None:
        """Some workers outlive their runner, whatever they test. Their clusters must not."""
        os.kill(runner, number)
        wait_until("the deletion of the cluster", lambda: not suite.sandbox.files())
        with contextlib.suppress(ProcessLookupError):
            os.killpg(runner, number)

    waiting_spec = ["--testTimeout=600000", "node/waiting.spec.js"]
    for sandbox, kill, clusters, command in [
        (suite.python, os.kill, 1, [*PYTEST, "python/waiting.py"]),
        (suite.python, os.killpg, 1, [*PYTEST, "python/waiting.py"]),
        (suite.python, os.kill, 4, [*PYTEST, "-n", "4", "--dist", "each", "python/waiting.py"]),
        (suite.python, os.killpg, 4, [*PYTEST, "-n", "4", "--dist", "each", "python/waiting.py"]),
        (suite.node, os.kill, 1, ["node", "node/waiting.cjs"]),
        (suite.node, kill_before_workers, 1, ["node", "--test", "node/waiting.cjs"]),
        (suite.node, os.killpg, 1, ["node", "--test", "node/waiting.cjs"]),
        (suite.node, os.kill, 1, [*JEST, *waiting_spec]),
        (suite.node, os.kill, 1, [*VITEST, "--pool=threads", *waiting_spec]),
        (suite.node, kill_before_workers, 1, [*VITEST, *waiting_spec]),
        (suite.node, os.killpg, 1, [*VITEST, *waiting_spec]),
    ]:
        ready = Path(tempfile.mkdtemp(dir=sandbox.root))
        with sandbox.started(sandbox.root / "output", *command, READY_DIR=str(ready)) as runner:
            await_files(ready, clusters)
            assert len(sandbox.files()) == clusters and len(sandbox.processes()) > 4 * clusters
            began = time.monotonic()
            kill(runner.pid, signal.SIGKILL)
            sandbox.await_cleanup()
        print(f"{kill.__name__} of {' '.join(command)}: clean after {time.monotonic() - began:.2f} s")


def killed_while_starting(suite: Suite) -> None:
    sandbox = suite.python
    script = """import signal, time, tidemark
signal.signal(signal.SIGINT, signal.default_int_handler)  # A background job inherits an ignored SIGINT.
tidemark.start(3)
time.sleep(600)"""
    for stop in (signal.SIGKILL, signal.SIGINT):
        for delay_s in (0, 0.01, 0.03, 0.1, 0.3):
            with sandbox.started(sandbox.root / "output", "python", "-c", script) as runner:
                while not sandbox.files():
                    assert runner.poll() is None
                    time.sleep(0.001)
                time.sleep(delay_s)
                os.killpg(runner.pid, stop)
                sandbox.await_cleanup()


def first_record(suite: Suite) -> None:
    print(suite.python.run("python", HERE / "first_record.py"), end="")


def contents(suite: Suite) -> None:
    with zipfile.ZipFile(suite.wheel) as wheel:
        names = wheel.namelist()
    assert "tidemark/py.typed" in names and sum(name.endswith("/tidemarkd") for name in names) == 1, names
    with tarfile.open(suite.tarball) as tarball:
        file = tarball.extractfile("package/package.json")
        assert file
        manifest = json.load(file)
    assert manifest.keys() >= {"os", "cpu", "libc"}, manifest
    assert not any(key == "scripts" or key.lower().endswith("dependencies") for key in manifest), manifest
    for package in (suite.wheel, suite.tarball):
        print(f"{package.name}: {package.stat().st_size / 1e6:.1f} MB")
        assert package.stat().st_size < PACKAGE_BYTES_MAX, f"{package.name} is too large"


def await_files(directory: Path, count: int) -> None:
    wait_until(f"{count} clusters", lambda: len(list(directory.iterdir())) == count)


def build_packages(programs: Path, output: Path) -> None:
    output.mkdir()
    for name in ("tidemarkd", "tidemark"):
        subprocess.run(["strip", "-o", output / name, programs / name], check=True)
    version = subprocess.check_output([output / "tidemark", "version", "--output", "name"], text=True).strip()
    for builder in ("deploy/python/build.sh", "deploy/npm/build.sh"):
        subprocess.run([REPOSITORY / builder, output, version, platform.machine(), output], check=True)


SCENARIOS = {
    scenario.__name__: scenario
    for scenario in (pytest, installers, oldest_python, node, killed_runners, killed_while_starting, first_record, contents)
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("directory", type=Path, help="with the built packages, or with tidemarkd and tidemark to build them from")
    parser.add_argument("scenarios", nargs="*", help=f"some of: {', '.join(SCENARIOS)} [default: all]")
    parser.add_argument("--oldest-python", default="python3.9", help="the interpreter of Python 3.9")
    arguments = parser.parse_intermixed_args()
    if unknown := set(arguments.scenarios) - SCENARIOS.keys():
        parser.error(f"unknown scenarios: {', '.join(unknown)}")
    with tempfile.TemporaryDirectory(prefix="packages-") as temporary:
        root, packages = Path(temporary).resolve(), arguments.directory.resolve()
        if (packages / "tidemarkd").exists():
            build_packages(packages, root / "packages")
            packages = root / "packages"
        [wheel] = packages.glob(f"tidemark-*_{platform.machine()}.whl")
        [tarball] = packages.glob(f"tidemark-*-linux-{'x64' if platform.machine() == 'x86_64' else 'arm64'}.tgz")
        suite = Suite(Sandbox(root), wheel, tarball, shutil.which(arguments.oldest_python) or arguments.oldest_python)
        for name in arguments.scenarios or SCENARIOS:
            began = time.monotonic()
            SCENARIOS[name](suite)
            print(f"{name}: ok, {time.monotonic() - began:.0f} s", flush=True)


if __name__ == "__main__":
    main()
