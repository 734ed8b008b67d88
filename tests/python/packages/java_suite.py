"""Unpacks the Maven artifact into an empty local repository, and runs the projects of tests/java/packages with it."""

import argparse
import os
import platform
import shutil
import signal
import subprocess
import tempfile
import time
from contextlib import ExitStack
from functools import cached_property
from pathlib import Path
from xml.etree import ElementTree

from processes import wait_until
from sandbox import COMMAND_TIMEOUT_S, REPOSITORY, Sandbox

PROJECTS = REPOSITORY / "tests/java/packages"
# Each release of Spring Boot, with the dependency that configures Kafka's clients in it.
SPRING_BOOT = {
    "3.5.16": ["-Dkafka.group=org.springframework.kafka", "-Dkafka.artifact=spring-kafka"],
    "4.2.1": ["-Dkafka.group=org.springframework.boot", "-Dkafka.artifact=spring-boot-starter-kafka"],
}
# The first two save CPU time. Without the last, a killed JVM leaves a file of its own.
JVM_OPTIONS = "-XX:+UseSerialGC -XX:TieredStopAtLevel=1 -XX:-UsePerfData"


class Suite:
    def __init__(self, sandbox: Sandbox, repository: Path, gradle: str) -> None:
        self.sandbox, self.repository, self.gradle = sandbox, repository, gradle
        [self.version] = (path.name for path in (repository / "tidemark/tidemark-test").iterdir())
        self.properties = [f"-Dmaven.repo.local={repository}", f"-Dtidemark.version={self.version}"]
        self.cache = sandbox.home / ".cache/tidemark/programs"
        # The scripts that start Maven and Gradle need the system's programs.
        sandbox.variables |= {"PATH": os.environ["PATH"], "JAVA_TOOL_OPTIONS": JVM_OPTIONS, "LC_ALL": "C.UTF-8"}

    def copy(self, project: str, name: str) -> Path:
        return Path(shutil.copytree(PROJECTS / project, self.sandbox.project / name))

    def maven(self, project: Path, *arguments: str) -> list[str]:
        return ["mvn", "--batch-mode", "--no-transfer-progress", "--file", str(project), *self.properties, *arguments, "test"]

    @cached_property
    def junit(self) -> Path:
        """The plain project, after its tests have passed with Maven."""
        project = self.copy("junit", "junit")
        self.sandbox.run(*self.maven(project))
        return project

    def java(self, *properties: str) -> list[str]:
        """Runs the class that waits with a cluster, and has nothing but the artifact on its class path."""
        jars = [jar for jar in self.repository.glob("tidemark/*/*/*.jar") if not jar.name.endswith("-sources.jar")]
        classes = os.pathsep.join(map(str, [self.junit / "target/test-classes", *jars]))
        return ["java", *properties, "-cp", classes, "plain.Waiting"]

    def failure_of(self, command: list[str], **variables: str) -> str:
        log = self.sandbox.root / "output"
        with self.sandbox.started(log, *command, **variables) as process:
            assert process.wait(COMMAND_TIMEOUT_S) == 1
            self.sandbox.await_cleanup()
        return log.read_text()

    def check_failure_report(self, project: Path, *arguments: str) -> None:
        self.failure_of(self.maven(project, "--offline", "-Dtest=Failing", *arguments))
        [report] = project.glob("target/surefire-reports/TEST-*.Failing.xml")
        logs = ElementTree.parse(report).findtext("testcase/system-err", "").partition("after the failure of onPurpose")[2]
        assert "INFO" in logs, report.read_text()
        assert "Tidemark ignores log.dir: " in (self.sandbox.root / "output").read_text()


def check_all_passed(project: Path, reports: str) -> None:
    """A build also succeeds if it finds no test."""
    expected = sum(source.read_text().count("@Test\n") for source in project.glob("src/**/*Test.java"))
    cases = [case for report in project.glob(f"{reports}/TEST-*Test*.xml") for case in ElementTree.parse(report).iter("testcase")]
    passed = [case for case in cases if not {child.tag for child in case} & {"failure", "error", "skipped"}]
    assert len(passed) == expected > 0, f"{len(passed)} of {expected} tests have passed in {project}"
    print(f"{project.name}: {expected} tests passed")


def junit(suite: Suite) -> None:
    check_all_passed(suite.junit, "target/surefire-reports")
    suite.check_failure_report(suite.junit)


def gradle(suite: Suite) -> None:
    project = suite.copy("junit", "gradle")
    places = ["--project-dir", str(project), "--gradle-user-home", str(suite.sandbox.root / "gradle")]
    suite.sandbox.run(suite.gradle, "--no-daemon", *places, *suite.properties, "test")
    check_all_passed(project, "build/test-results/test")


def spring(suite: Suite) -> None:
    for release, kafka in SPRING_BOOT.items():
        project = suite.copy("spring", f"spring-{release}")
        pom = project / "pom.xml"
        pom.write_text(pom.read_text().replace("@BOOT@", release))
        suite.sandbox.run(*suite.maven(project, *kafka))
        check_all_passed(project, "target/surefire-reports")
    suite.check_failure_report(project, *kafka)


def kill_waiting(suite: Suite, commands: list[list[str]], whole_group: bool, **variables: str) -> list[str]:
    """Sends SIGKILL to the JVMs when each has a cluster with a paused node. Returns the command lines that were running."""
    sandbox, ready = suite.sandbox, Path(tempfile.mkdtemp(dir=suite.sandbox.root))
    with ExitStack() as stack:
        runners = [
            stack.enter_context(sandbox.started(sandbox.root / f"output-{index}", *command, READY_DIR=str(ready), **variables))
            for index, command in enumerate(commands)
        ]

        def are_ready() -> bool:
            assert all(runner.poll() is None for runner in runners)
            return len(list(ready.iterdir())) == len(commands)

        wait_until("the clusters", are_ready, COMMAND_TIMEOUT_S)
        running = sandbox.processes()
        assert len(sandbox.files()) == len(commands) and len(running) > 4 * len(commands)
        for jvm in (int(file.name) for file in ready.iterdir()):
            os.kill(-os.getpgid(jvm) if whole_group else jvm, signal.SIGKILL)
        sandbox.await_cleanup()
    return running


def killed_jvms(suite: Suite) -> None:
    kill_waiting(suite, [suite.maven(suite.junit, "--offline", "-Dtest=Waiting")], whole_group=False)
    kill_waiting(suite, [suite.java()], whole_group=True)


def cache(suite: Suite) -> None:
    """A JVM is killed while it extracts the programs. Then several complete the cache at once, and a later one reuses it."""
    java = suite.java()
    shutil.rmtree(suite.cache)
    with suite.sandbox.started(suite.sandbox.root / "output", *java) as jvm:
        while not any(suite.cache.glob("*/partial")):
            assert jvm.poll() is None
            time.sleep(0.001)
        jvm.kill()
        suite.sandbox.await_cleanup()
    kill_waiting(suite, [java] * 3, whole_group=False)
    [directory] = suite.cache.iterdir()
    assert sorted(file.name for file in directory.iterdir()) == ["lock", "tidemark", "tidemarkd"]
    changed = directory.stat().st_mtime_ns
    assert any(line.startswith(f"{directory}/tidemarkd ") for line in kill_waiting(suite, [java], whole_group=False))
    assert directory.stat().st_mtime_ns == changed


def own_programs(suite: Suite) -> None:
    elsewhere, own = suite.java("-Dos.arch=riscv64"), suite.sandbox.root / "own"
    elsewhere[0] = str(shutil.which("java"))
    output = suite.failure_of(elsewhere, PATH=str(suite.sandbox.tools))
    assert "programs for linux-riscv64" in output and "set TIDEMARK_BINARIES" in output, output
    assert f"{own} lacks the program" in suite.failure_of(suite.java(f"-Dtidemark.binaries={own}"))
    assert "set XDG_CACHE_HOME" in suite.failure_of(suite.java(), XDG_CACHE_HOME=os.devnull)
    [extracted] = suite.cache.iterdir()
    shutil.copytree(extracted, own, copy_function=os.link)
    running = kill_waiting(suite, [elsewhere], whole_group=False, TIDEMARK_BINARIES=str(own))
    assert any(line.startswith(f"{own}/tidemarkd ") for line in running), running


def fill_repository(source: Path, repository: Path) -> None:
    repository.mkdir()
    if not (source / "tidemarkd").exists():
        [archive] = source.glob("tidemark-*-maven.tar.gz")
        subprocess.run(["tar", "-xzf", archive, "-C", repository], check=True)
        return
    with tempfile.TemporaryDirectory() as stripped:
        for name in ("tidemarkd", "tidemark"):
            subprocess.run(["strip", "-o", Path(stripped, name), source / name], check=True)
        subprocess.run([REPOSITORY / "deploy/maven/build.sh", repository, f"{platform.machine()}={stripped}"], check=True)


SCENARIOS = {scenario.__name__: scenario for scenario in (junit, gradle, spring, killed_jvms, cache, own_programs)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path, help="with the built packages, or with tidemarkd and tidemark to build them from")
    parser.add_argument("scenarios", nargs="*", help=f"some of: {', '.join(SCENARIOS)} [default: all]")
    parser.add_argument("--gradle", default="gradle", help="the program of Gradle, on PATH or as an absolute path")
    arguments = parser.parse_intermixed_args()
    if unknown := set(arguments.scenarios) - SCENARIOS.keys():
        parser.error(f"unknown scenarios: {', '.join(unknown)}")
    with tempfile.TemporaryDirectory(prefix="packages-") as temporary:
        root = Path(temporary).resolve()
        fill_repository(arguments.directory, root / "repository")
        suite = Suite(Sandbox(root), root / "repository", arguments.gradle)
        for name in arguments.scenarios or SCENARIOS:
            began = time.monotonic()
            SCENARIOS[name](suite)
            print(f"{name}: ok, {time.monotonic() - began:.0f} s", flush=True)


if __name__ == "__main__":
    main()
