"""A Tidemark standby has the source's schemas, queues and users. Prints `ok` at the end.

    standby_state.py PROGRAMS SCENARIO

It needs tests/python/bucket on the module path.
"""

import contextlib
import json
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from processes import HOST, PATIENCE_S, await_output, environment, reserve_port, running, wait_until

LOG_LINES_SHOWN = 30


class Cluster:
    """One node, which the other has as a source."""

    def __init__(self, name: str, directory: Path, programs: Path, is_secured: bool) -> None:
        self.name, self.directory, self.programs = name, directory, programs
        self.address, self.security = f"{HOST}:{reserve_port()}", directory / f"{name}-secure"
        self.flags = {"listen": self.address, "http-listen": f"{HOST}:{reserve_port()}", "data-dir": name, "sources-dir": "."}
        self.variables = {"TIDEMARK_BROKERS": self.address}
        self.stack = contextlib.ExitStack()
        if is_secured:
            self.run(f"cluster secure {self.security}")
            self.flags["security-dir"] = self.variables["TIDEMARK_SECURITY_DIR"] = str(self.security)
        self.describe_as_source("")

    def describe_as_source(self, more: str) -> None:
        path = self.directory / f"{self.name}.toml"
        path.touch(mode=0o600)
        path.write_text(f'bootstrap = ["{self.address}"]\n{more}')

    def authority(self) -> str:
        text = (self.security / "cluster.pem").read_text()
        return text[text.index("-----BEGIN CERTIFICATE") : text.index("END CERTIFICATE-----")] + "END CERTIFICATE-----\n"

    def describe_with_login(self) -> None:
        login = 'sasl_mechanism = "SCRAM-SHA-512"\nuser = "mirror"\npassword = "password-of-the-mirror"'
        (self.directory / f"{self.name}.pem").write_text(self.authority())
        self.describe_as_source(f'ca = "{self.name}.pem"\n{login}')

    def logs_in(self, user: str, password: str) -> bool:
        login = self.directory / "login.toml"
        login.touch(mode=0o600)
        fields = {"brokers": [self.address], "user": user, "password": password, "ca": self.authority()}
        login.write_text("".join(f"{name} = {json.dumps(value)}\n" for name, value in fields.items()))
        return self.call("topic list", variables={"TIDEMARK_LOGIN": str(login)}).returncode == 0

    def start(self) -> None:
        log = self.directory / f"{self.name}.log"
        log.touch()
        count = log.read_text().count("is ready") + 1
        command = [str(self.programs / "tidemarkd"), *(f"--{name}={value}" for name, value in self.flags.items())]
        self.process = self.stack.enter_context(running(command, log, {}))
        await_output(self.process, log, "is ready", count)

    def kill(self) -> None:
        self.stack.close()

    def call(self, line: str, stdin: str = "", variables: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
        command, known = [str(self.programs / "tidemark"), *shlex.split(line)], environment(variables or self.variables)
        return subprocess.run(
            command, input=stdin, capture_output=True, text=True, env=known, timeout=PATIENCE_S, cwd=self.directory
        )

    def run(self, line: str, stdin: str = "", code: int = 0) -> str:
        """Returns standard output."""
        done = self.call(line, stdin)
        assert done.returncode == code, f"{self.name}: `{line}` exited with {done.returncode}:\n{done.stdout}{done.stderr}"
        return done.stdout

    def says(self, line: str, words: str, code: int = 0) -> None:
        done = self.call(line)
        text = " ".join((done.stdout + done.stderr).split())
        assert done.returncode == code and words in text, f"{self.name}: `{line}` exited with {done.returncode}: {text}"

    def json(self, line: str) -> Any:
        """None if the command has printed nothing."""
        output = self.call(f"{line} -o json").stdout
        return json.JSONDecoder().raw_decode(output)[0] if output.startswith("{") else None

    def findings(self, kind: str) -> str:
        return " ".join(self.json("mirror status")["mirrors"][0][kind])

    def register(self, subject: str, name: str, fields: dict[str, str], more: str = "") -> None:
        schema = {"type": "record", "name": name, "fields": [{"name": field, "type": kind} for field, kind in fields.items()]}
        (self.directory / "schema.avsc").write_text(json.dumps(schema))
        self.run(f"schema register {subject} schema.avsc {more}")

    def schemas(self) -> tuple[Any, Any]:
        exported = json.loads(self.run("schema export"))
        return exported["versions"], exported["settings"]

    def ids(self, subject: str) -> list[int]:
        return [one["id"] for one in self.schemas()[0] if one["subject"] == subject and not one.get("deleted")]

    def work(self, group: str, script: str = "cat; echo", more: str = "-e") -> list[str]:
        return self.run(f"consume jobs --queue {group} --exec {shlex.quote(script)} {more}").split()

    def unfinished(self, group: str) -> Any:
        described = self.json(f"group describe {group}")
        return described and [(one["start"], one["records"]) for one in described["queue"]["partitions"]]


def schemas(east: Cluster, west: Cluster) -> None:
    east.run("topic create orders stock")
    east.register("Money", "Money", {"cents": "long"})
    east.register("orders-value", "Order", {"id": "long", "total": "Money"}, "--reference Money")
    east.run("schema config orders-value --compatibility none")
    east.run("produce orders --schema latest", '{"id": 7, "total": {"cents": 1250}}')
    west.run("mirror start east")
    for subject in ("stock-value", "old", "gone"):
        east.register(subject, "Item", {subject[:3]: "long"})
    wait_until("the schemas", lambda: west.schemas() == east.schemas())
    for line in ("old", "gone", "gone --permanent"):
        east.run(f"schema delete {line} --yes")
    wait_until("the deletions", lambda: west.schemas() == east.schemas())

    # Both registries are in use, and the source cleans up after the application that has moved.
    west.run("mirror promote east --topics stock")
    east.run("schema delete stock-value --yes")
    west.register("people-value", "Person", {"age": "long"})
    east.register("later", "Later", {"at": "long"})
    wait_until("a later schema", lambda: west.ids("later") == [6])
    assert (west.ids("stock-value"), west.ids("people-value")) == ([3], [1_000_001])

    west.kill()
    east.register("orders-value", "Order", {"lost": "long"})
    east.kill()
    west.start()
    west.run("mirror promote east --force --yes")
    west.register("orders-value", "Order", {"age": "long"})
    assert west.ids("orders-value") == [2, 1_000_002]
    assert json.loads(west.run("consume orders -e --decode")) == {"id": 7, "total": {"cents": 1250}}

    east.start()
    conflict = 'other schemas here than at the source: "orders-value" version 2'
    east.says("mirror start west --adopt --yes", conflict)
    east.says("mirror promote west", conflict, 4)
    for option in ("", "--permanent"):
        east.run(f"schema delete orders-value --version 2 --yes {option}")
    east.run("mirror promote west")
    east.register("orders-value", "Order", {"back": "long"})
    assert east.ids("orders-value") == [2, 1_000_002, 2_000_001]


def registry(east: Cluster, west: Cluster) -> None:
    """Through Confluent's API, into a registry that has used an id."""
    east.describe_as_source(f'[schema_registry]\nurl = "http://{east.address}"')
    east.run("topic create orders")
    west.register("people-value", "Person", {"age": "long"})
    west.run("mirror start east --allow-id-overlap")
    east.register("orders-value", "Order", {"id": "long"})
    conflict = "belong to other schemas here"
    west.says("mirror check east", conflict, 4)
    wait_until("the conflict", lambda: conflict in west.findings("problems"))
    west.says("mirror promote east", conflict, 4)
    assert "Person" in west.run("schema show people-value")

    east.register("Money", "Money", {"cents": "long"})
    east.register("bills-value", "Bill", {"total": "Money"}, "--reference Money")
    wait_until("new schemas", lambda: west.ids("bills-value") == [3])
    west.run(f"schema import http://{east.address} --context east")
    east.run("schema config Money --compatibility full")
    east.run("schema delete bills-value --yes")
    west.run("mirror promote east")
    assert west.ids("bills-value") == [] and west.schemas()[1]["Money"] == {"compatibilityLevel": "FULL"}


def queues(east: Cluster, west: Cluster) -> None:
    east.run("topic create jobs -p 1")
    east.run("group alter mailer --attempts 3 --backoff 1h --dead-letters dead")
    east.run("produce jobs", "done\nlater\nwrong\ndone\n")
    east.work("mailer", "case $(cat) in later) exit 1;; wrong) exit 65;; esac", "-n 4")
    for group in ("indexer", "retired"):
        east.work(group, more="-n 1")
    west.run("mirror start east")
    wait_until("the dead letter", lambda: east.run("consume dead -e") == "wrong\n")
    wait_until("the progress", lambda: west.unfinished("mailer") == east.unfinished("mailer") and west.unfinished("retired"))
    assert west.run("consume dead -e") == "wrong\n"
    east.run("group delete retired --yes")
    wait_until("the deletion", lambda: not west.unfinished("retired"))

    # Progress that is made here stays, although the source's changes.
    assert west.work("indexer") == ["later", "wrong", "done"]
    east.work("indexer", more="-n 1")
    wait_until("the warning", lambda: '"indexer"' in west.findings("warnings"))

    east.run("produce jobs", "last\nnext\n")
    assert east.work("mailer", more="-n 1") == ["last"]
    east.run("group alter mailer --attempts 4")
    west.run("mirror promote east")
    assert west.work("indexer") == ["last", "next"]
    assert west.json("group describe mailer")["queue"]["settings"] == east.json("group describe mailer")["queue"]["settings"]
    assert west.work("mailer", more="-n 1") == ["next"]
    assert west.unfinished("mailer")[0][1]["delayed"] == 1
    west.run("group redrive mailer --yes")
    assert west.work("mailer", more="-n 1") == ["wrong"]

    west.run("produce jobs", "back\n")
    east.run("mirror start west --adopt --yes")
    east.run("mirror promote west")
    # The offset of this promotion's barrier counts as available until a worker has passed it.
    start, records = west.unfinished("mailer")[0]
    assert east.unfinished("mailer") == [(start, {**records, "available": records["available"] + 1})]
    assert east.work("indexer") == ["back"]


def users(east: Cluster, west: Cluster) -> None:
    logs_in = west.logs_in
    east.run("topic create orders")
    rights = ["describe cluster", "describe-configs cluster", "read topic *", "describe-configs topic *", "describe group *"]
    east.run("user create mirror --password", "password-of-the-mirror")
    east.run("user grant mirror " + " ".join(f"--allow '{it}'" for it in rights))
    for user in ("shop", "former", "root"):
        east.run(f"user create {user} --password --produce orders", "password-of-the-east")
    west.run("user create root --password --admin", "password-of-the-west")
    east.describe_with_login()
    west.says("mirror start east --access", "only to a user with the ACL `alter cluster`")
    assert west.run("user list -o name").split() == ["root"]

    east.run("user grant mirror --allow 'alter cluster'")
    wait_until("the users", lambda: "former" in west.run("user list -o name"))
    assert logs_in("shop", "password-of-the-east")
    east.run("user password shop --password", "another-password")
    east.run("user delete former --yes")
    west.says("mirror promote east --restore-no-writes", '"root"')
    assert logs_in("shop", "another-password") and logs_in("root", "password-of-the-west")
    assert not logs_in("shop", "password-of-the-east") and not logs_in("former", "password-of-the-east")


def restricted_users(east: Cluster, west: Cluster) -> None:
    """A source that denies the check of its controller could be cut off."""
    east.run("topic create orders")
    east.run("user create mirror --password", "password-of-the-mirror")
    east.run("user grant mirror --consume '*' --group '*' --allow 'describe-configs topic *' --allow 'describe-configs group *'")
    east.describe_with_login()
    west.run("mirror start east")
    wait_until("the warning", lambda: "the lag is unconfirmed" in west.call("mirror status -o json").stdout)
    west.says("mirror promote east --dry-run", "the lag is unconfirmed", code=4)
    east.run("user grant mirror --allow 'describe cluster'")
    west.run("mirror promote east")


def main(*scenarios: Callable[[Cluster, Cluster], None]) -> None:
    """The clusters of a scenario whose name ends in `users` are secured."""
    programs, scenario = Path(sys.argv[1]).resolve(), sys.argv[2]
    with tempfile.TemporaryDirectory() as name:
        east, west = (Cluster(it, Path(name), programs, scenario.endswith("users")) for it in ("east", "west"))
        with east.stack, west.stack:
            try:
                east.start()
                west.start()
                {it.__name__: it for it in scenarios}[scenario](east, west)
            except BaseException:
                for log in sorted(Path(name).glob("*.log")):
                    print(f"--- {log.name}", *log.read_text().splitlines()[-LOG_LINES_SHOWN:], sep="\n", file=sys.stderr)
                raise
    print("ok")


if __name__ == "__main__":
    main(schemas, registry, queues, users, restricted_users)
