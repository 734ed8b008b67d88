"""Installs a release in each way that docs/operations/installing.md describes, and runs the README's commands on it.

    python3 tests/python/deploy/installation.py target/packages [SCENARIO...]

Needs root and Helm. A scenario that starts a broker has its own mount, network and PID namespaces, in which the system's
directories are overlays, so nothing is installed on this machine. `cargo-install` compiles the last commit.
tests/python/packages/ tests the wheel, the npm package and the Maven artifact.
"""

import argparse
import json
import os
import platform
import re
import shlex
import signal
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from commands import PATIENCE_S, REPOSITORY, VERSION, run, wait_until

DEBIAN_ARCH = {"x86_64": "amd64", "aarch64": "arm64"}
PACKAGE_BYTES_MAX = 30_000_000
INSTALLED_BY_CARGO = REPOSITORY / "target/long/cargo-install"


def console_steps(page: str) -> list[tuple[str, list[str]]]:
    """The commands in a page's `console` blocks, each with the lines that are shown after it."""
    steps: list[tuple[str, list[str]]] = []
    for block in re.findall(r"```console\n(.*?)\n```", (REPOSITORY / page).read_text(), re.DOTALL):
        for line in block.splitlines():
            if line.startswith("$ "):
                steps.append((line[2:], []))
            else:
                steps[-1][1].append(line)
    return steps


def documented(page: str, text: str) -> str:
    [command] = [command for command, _ in console_steps(f"docs/operations/{page}") if text in command]
    return command.removeprefix("sudo ")


def without_measurements(text: str) -> str:
    return " ".join(re.sub(r" in \S+, \S+ records?/s", "", text).split())


@contextmanager
def broker(*command: str) -> Iterator[None]:
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, env=os.environ | {"TIDEMARK_LOG": "warn"})
    run("tidemark", "cluster", "health", "--wait", f"{PATIENCE_S}s")
    yield
    process.terminate()
    assert process.wait(PATIENCE_S) == 0


def run_readme(programs: str) -> None:
    """Runs the README's commands that use a running broker, with the installed programs in place of `cargo`."""
    for program in ("tidemarkd", "tidemark"):
        assert run("sh", "-c", f"command -v {program}") == f"{programs}/{program}\n"
        reported = run(program, "--version")
        assert re.fullmatch(rf"{program} {re.escape(VERSION)} \([0-9a-f]{{8,}}(-dirty)?\)\n", reported), reported
    steps = [(command.replace("cargo tidemark", "tidemark"), shown) for command, shown in console_steps("README.md")]
    steps = [step for step in steps if re.search(r"(^|\| )(tidemark|curl) ", step[0])]
    assert len(steps) >= 5, steps
    for command, shown in steps:
        output = run("bash", "-o", "pipefail", "-c", f"exec 2>&1; {command}")
        for line in shown:
            pattern = ".*".join(map(re.escape, without_measurements(line).split("…")))
            assert re.search(pattern, without_measurements(output)), f"`{command}` printed {output!r}, not {line!r}"


def unpack_archive(packages: Path) -> None:
    command = documented("installing.md", "sudo tar -xzf").replace("x86_64", platform.machine())
    run("env", "--chdir", packages, "sh", "-c", command)


def files(packages: Path) -> None:
    """Covers the packages of the other architecture too."""
    names = {path.name for path in packages.iterdir()} - {"SHA256SUMS"}
    checked = run("env", "--chdir", packages, "sha256sum", "--check", "--strict", "SHA256SUMS")
    assert {line.removesuffix(": OK") for line in checked.splitlines()} == names, checked
    architectures = [arch for arch in DEBIAN_ARCH if f"tidemark-{VERSION}-{arch}-linux.tar.gz" in names]
    assert len(names) == 4 * len(architectures) + 5 and architectures, names
    for arch in architectures:
        package = packages / f"tidemark_{VERSION}-1_{DEBIAN_ARCH[arch]}.deb"
        assert run("dpkg-deb", "--field", package, "Architecture") == f"{DEBIAN_ARCH[arch]}\n"
        assert "libc6 (>= 2.17)" in run("dpkg-deb", "--field", package, "Depends")
        assert f"tidemark-{VERSION}-py3-none-manylinux_2_17_{arch}.whl" in names
    sizes = {name: (packages / name).stat().st_size for name in names}
    # This archive has a jar for each architecture, and the limit applies to each.
    maven = f"tidemark-{VERSION}-maven.tar.gz"
    del sizes[maven]
    with tarfile.open(packages / maven) as repository:
        sizes |= {member.name: member.size for member in repository}
    for artifact in ("tidemark-test", *(f"tidemark-programs-linux-{arch}" for arch in architectures)):
        assert {f"tidemark/{artifact}/{VERSION}/{artifact}-{VERSION}.{kind}" for kind in ("jar", "pom")} <= sizes.keys(), sizes
    assert max(sizes.values()) < PACKAGE_BYTES_MAX, sizes


def chart(packages: Path) -> None:
    packaged = packages / f"tidemark-{VERSION}-chart.tgz"
    values = ("--set", "tls.enabled=false,jobNameSeed=1,monitoring.prometheusRule.enabled=true,monitoring.dashboard.enabled=true")
    rendered = run("helm", "template", "shop", packaged, *values)
    assert f'image: "tidemark:{VERSION}"' in rendered
    assert rendered == run("helm", "template", "shop", REPOSITORY / "deploy/helm/tidemark", *values)


def debian(packages: Path) -> None:
    run("dpkg", "--install", packages / f"tidemark_{VERSION}-1_{DEBIAN_ARCH[platform.machine()]}.deb")
    # No systemd runs here, so the unit's user, directory and command are applied by hand.
    unit = Path("/lib/systemd/system/tidemarkd.service").read_text()
    service = dict(re.findall(r"^(\w+)=(.*)$", unit, re.MULTILINE))
    assert Path("/etc/systemd/system/multi-user.target.wants/tidemarkd.service").is_symlink()
    state, user = Path("/var/lib", service["StateDirectory"]), service["User"]
    run("install", "--directory", "--owner", user, "--group", user, "--mode", service["StateDirectoryMode"], state)
    with broker("setpriv", "--reuid", user, "--regid", user, "--clear-groups", *shlex.split(service["ExecStart"])):
        run_readme("/usr/bin")
    run("dpkg", "--purge", "tidemark")
    assert not Path("/usr/bin/tidemarkd").exists() and not Path("/etc/tidemark.toml").exists()
    assert list(state.glob("data/topics/hello/*/*.log")), "purging must keep the records"


def archive(packages: Path) -> None:
    unpack_archive(packages)
    for path in ("man/man8/tidemarkd.8", "doc/tidemark/THIRD-PARTY", "doc/tidemark/tidemarkd.service"):
        assert Path("/usr/local/share", path).stat().st_size > 0
    with broker("tidemarkd"):
        run_readme("/usr/local/bin")


def container(packages: Path) -> None:
    """The documented test container, with the Dockerfile's user, variables and health check. socat maps its port."""
    unpack_archive(packages)
    dockerfile = (REPOSITORY / "deploy/Dockerfile").read_text().replace("\\\n", "")
    image = dict(re.findall(r"^([A-Z]+) (.*)$", dockerfile, re.MULTILINE))
    user, group = image["USER"].split(":")
    inside = ["setpriv", "--reuid", user, "--regid", group, "--clear-groups", "env", *image["ENV"].split()]
    arguments = documented("containers.md", "--dev").partition(f"tidemark:{VERSION} ")[2].split()
    run("mount", "-t", "tmpfs", "tmpfs", "/tmp")
    os.chdir("/")
    command = ["unshare", "--pid", "--fork", *inside, *json.loads(image["ENTRYPOINT"]), *arguments]
    process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    assert process.stdout and process.stderr
    waiting = process.stderr.readline()
    assert "waiting until /tmp/address" in waiting, waiting
    mapped = "127.0.0.1:32768"
    subprocess.Popen(["socat", "-lf/dev/null", "TCP-LISTEN:32768,bind=127.0.0.1,fork", "TCP:127.0.0.1:9092"])
    run(*inside, "tee", "/tmp/address", stdin=f"{mapped}\n")
    ready = process.stdout.readline()
    assert ready, process.stderr.read()
    assert json.loads(ready)["bootstrap_servers"] == mapped, ready
    wait_until("the health check", lambda: run(*inside, *json.loads(image["HEALTHCHECK"].partition(" CMD ")[2])) == "")
    run("tidemark", "--brokers", mapped, "topic", "create", "mapped")
    run("tidemark", "--brokers", mapped, "produce", "mapped", stdin="one\n")
    assert run("tidemark", "--brokers", mapped, "consume", "mapped", "--exit-at-end") == "one\n"
    # `docker stop` signals the first process.
    os.kill(int(run("ps", "--no-headers", "-o", "pid", "--ppid", str(process.pid))), signal.SIGTERM)
    assert process.wait(PATIENCE_S) == 0


def client(packages: Path) -> None:
    """A manifest from before the product had its own version still resolves, to the version of the packaged crate."""
    with tempfile.TemporaryDirectory() as directory:
        manifest = Path(directory, "Cargo.toml")
        manifest.write_text(
            '[package]\nname = "application"\nedition = "2024"\n[lib]\npath = "lib.rs"\n'
            f'[dependencies]\ntidemark-client = {{ version = "0.1", git = "{REPOSITORY.as_uri()}" }}\n'
        )
        run("cargo", "generate-lockfile", "--manifest-path", manifest)
        [version] = re.findall(r'"tidemark-client"\nversion = "(.*)"\nsource = "git\+', manifest.with_suffix(".lock").read_text())
    with tarfile.open(packages / f"tidemark-client-{version}.crate") as crate:
        assert f"tidemark-client-{version}/src/lib.rs" in crate.getnames()


def cargo_install(_: Path) -> None:
    os.environ["PATH"] = f"{INSTALLED_BY_CARGO}/bin:{os.environ['PATH']}"
    with broker("tidemarkd"):
        run_readme(f"{INSTALLED_BY_CARGO}/bin")


def install_with_cargo() -> None:
    """Downloads crates, so it runs before the scenario loses its network."""
    places = [f"--root={INSTALLED_BY_CARGO}", f"--target-dir={INSTALLED_BY_CARGO}/build"]
    subprocess.run(["cargo", "install", "--locked", "--git", REPOSITORY.as_uri(), "tidemark", "--force", *places], check=True)
    commit = run("git", "-C", REPOSITORY, "rev-parse", "HEAD")[:8]
    assert f"({commit}" in run(INSTALLED_BY_CARGO / "bin/tidemarkd", "--version")


def isolate(directory: Path) -> None:
    """Makes every change to the system temporary."""
    run("mount", "-t", "tmpfs", "tmpfs", directory)
    for name in ("usr", "etc", "var"):
        upper, work = directory / name, directory / f"{name}.work"
        run("mkdir", upper, work)
        run("mount", "-t", "overlay", "overlay", "-o", f"lowerdir=/{name},upperdir={upper},workdir={work}", f"/{name}")
    assert Path("/lib").is_symlink(), "dpkg would write to this machine's /lib"
    # Without /run/systemd, the package's scripts do not talk to this machine's systemd.
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    run("ip", "link", "set", "lo", "up")
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(PATH="/usr/local/bin:/usr/sbin:/usr/bin", HOME=str(directory))


ISOLATED: dict[str, Callable[[Path], None]] = {
    "debian": debian,
    "archive": archive,
    "container": container,
    "cargo-install": cargo_install,
}
SCENARIOS: dict[str, Callable[[Path], None]] = {"files": files, "chart": chart, "client": client} | ISOLATED


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("packages", type=Path, help="the directory that deploy/packages.sh has filled")
    parser.add_argument("scenarios", nargs="*", help=f"default: {' '.join(SCENARIOS)}")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    packages = arguments.packages.resolve()
    if unknown := set(arguments.scenarios) - SCENARIOS.keys():
        parser.error(f"unknown scenarios: {' '.join(unknown)}")
    if arguments.inside:
        assert os.getpid() == 1, "--inside needs the namespaces that this script creates"
        isolate(arguments.inside)
        ISOLATED[arguments.scenarios[0]](packages)
        return
    for name in arguments.scenarios or SCENARIOS:
        if name == "cargo-install":
            install_with_cargo()
        if name in ISOLATED:
            with tempfile.TemporaryDirectory() as directory:
                unshare = ["unshare", "--net", "--mount", "--pid", "--kill-child", "--mount-proc"]
                subprocess.run([*unshare, sys.executable, "-B", __file__, packages, name, "--inside", directory], check=True)
        else:
            SCENARIOS[name](packages)
        print(f"{name}: passed", flush=True)


if __name__ == "__main__":
    main()
