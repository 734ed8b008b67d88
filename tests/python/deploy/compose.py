"""The brokers of docker-compose.yml serve clients on the host and in other containers at the same time.

    python3 tests/python/deploy/compose.py target/release

Needs root but no Docker engine. Each container is a network namespace on a bridge, in which the services' names resolve. The
host is another one, in which they do not, and socat forwards its published ports.
"""

import argparse
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import yaml
from commands import REPOSITORY, run
from traffic import PARTITIONS, Traffic

# As documented at the top of docker-compose.yml.
FROM_HOST = "127.0.0.1:9092,127.0.0.1:9093,127.0.0.1:9094"
FROM_CONTAINERS = "broker-1:9092,broker-2:9093,broker-3:9094"


def container(name: str, address: str, hosts: Path) -> list[str]:
    """Creates a container's network, and returns the prefix of commands that run in it."""
    run("ip", "netns", "add", name)
    run("ip", "link", "add", name, "up", "master", "compose", "type", "veth", "peer", "name", "eth0", "netns", name)
    run("ip", "-netns", name, "-batch", "-", stdin=f"link set lo up\nlink set eth0 up\naddress add {address}/24 dev eth0\n")
    return ["ip", "netns", "exec", name, "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', str(hosts)]


def check(programs: Path, directory: Path) -> None:
    services = yaml.safe_load((REPOSITORY / "docker-compose.yml").read_text())["services"]
    brokers = {name: service for name, service in services.items() if service["image"].startswith("tidemark:")}
    addresses = {name: f"172.30.0.{number}" for number, name in enumerate([*brokers, "application"], 2)}
    hosts = directory / "hosts"
    hosts.write_text("".join(f"{address} {name}\n" for name, address in addresses.items()))
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    run("ip", "-batch", "-", stdin="link set lo up\nlink add compose up type bridge\naddress add 172.30.0.1/24 dev compose\n")

    tidemark = programs / "tidemark"
    shells = []
    for name, service in brokers.items():
        variables = [f"{key}={value}" for key, value in service["environment"].items()]
        shell = [*container(name, addresses[name], hosts), "env", *variables, f"TIDEMARK_DATA_DIR={directory / name}"]
        shells.append(shell)
        subprocess.Popen([*shell, "TIDEMARK_LOG=warn", programs / "tidemarkd"], stdout=subprocess.DEVNULL)
        for published in service["ports"]:
            host, port, target = published.split(":")
            subprocess.Popen(["socat", "-lf/dev/null", f"TCP-LISTEN:{port},bind={host},fork", f"TCP:{addresses[name]}:{target}"])

    for shell in shells:
        run(*shell, tidemark, "cluster", "health", "--wait", "1m")
    run(tidemark, "topic", "create", "host", "container", "--partitions", str(PARTITIONS), "--replication-factor", "3")
    listed = run(tidemark, "broker", "list", "-o", "csv", "--no-headers").splitlines()
    assert ",".join(":".join(row.split(",")[1:3]) for row in listed) == FROM_HOST, listed

    application = container("application", addresses["application"], hosts)

    def in_container(command: list[str]) -> None:
        subprocess.Popen([*application, *command])

    clients = {
        "host": Traffic(subprocess.Popen, "host", {"bootstrap.servers": FROM_HOST}, directory / "host"),
        "container": Traffic(in_container, "container", {"bootstrap.servers": FROM_CONTAINERS}, directory / "container"),
    }
    for place, traffic in clients.items():
        history = traffic.finish()
        history.verify()
        print(f"{place}: {len(history.sent)} records produced and consumed")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="the directory with tidemarkd and tidemark")
    programs = parser.parse_args().programs.resolve()
    # As the first process of a new PID namespace, this one takes all others with it when it ends.
    if os.getpid() != 1:
        isolation = ["--net", "--mount", "--pid", "--kill-child", "--mount-proc"]
        os.execvp("unshare", ["unshare", *isolation, sys.executable, "-B", *sys.argv])
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
        check(programs, Path(directory))


if __name__ == "__main__":
    main()
