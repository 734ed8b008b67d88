"""A release of the Helm chart in a namespace of its own, on the cluster of `tests/kube-up.sh`."""

import base64
import contextlib
import json
from pathlib import Path
from typing import Any

from commands import CHART, PATIENCE_S, REPOSITORY, CommandFailed, helm, run, wait_until

DIRECTORY = REPOSITORY / "target/long/cluster"
LOGS = DIRECTORY / "logs"
TIMEOUT = f"--timeout={PATIENCE_S}s"


class Release:
    def __init__(self, namespace: str, chart: Path = CHART) -> None:
        self.namespace, self.chart = namespace, chart
        self.values: dict[str, Any] = {}
        run("kubectl", "create", "namespace", namespace)
        run("kubectl", "label", "namespace", namespace, "pod-security.kubernetes.io/enforce=restricted")

    def __enter__(self) -> Release:
        return self

    def __exit__(self, *_: object) -> None:
        """Saves the logs, and makes room on a small machine."""
        (LOGS / f"{self.namespace}.log").write_text(self.kubectl("describe", "pods") + self.kubectl("get", "events"))
        for pod in self.get("pods")["items"]:
            name = pod["metadata"]["name"]
            with contextlib.suppress(CommandFailed):
                (LOGS / f"{self.namespace}-{name}.log").write_text(self.kubectl("logs", name))
        run("kubectl", "delete", "namespace", self.namespace, "--wait=false")

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        output: str = run("kubectl", "--namespace", self.namespace, *arguments, stdin=stdin)
        return output

    def helm(self, command: str, *arguments: str) -> None:
        run("helm", command, "--namespace", self.namespace, TIMEOUT, "tidemark", *arguments)

    def apply(self, *flags: str, **changes: Any) -> None:
        """Installs or upgrades. The changes are remembered only if that succeeds."""
        arguments = ("upgrade", "--install", "--namespace", self.namespace, TIMEOUT, *flags, "tidemark")
        helm(*arguments, values=self.values | changes, chart=self.chart)
        self.values |= changes

    def get(self, *arguments: str) -> Any:
        return json.loads(self.kubectl("get", *arguments, "-o", "json"))

    def shell(self, script: str, stdin: str = "") -> str:
        return self.kubectl("exec", "--stdin", "tidemark-0", "--", "bash", "-c", script, stdin=stdin)

    def tidemark(self, *arguments: str) -> Any:
        return json.loads(self.kubectl("exec", "tidemark-0", "--", "tidemark", "-o", "json", *arguments) or "null")

    def brokers(self) -> dict[int, Any]:
        return {broker["id"]: broker for broker in self.tidemark("broker", "list")["brokers"]}

    def users(self) -> list[str]:
        return sorted(user["name"] for user in self.tidemark("user", "list")["users"])

    def pods(self) -> dict[str, str]:
        """The UID of each broker's pod."""
        listed = self.get("pods", "--selector", "app.kubernetes.io/component=broker")["items"]
        return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in listed}

    def credentials(self, user: str) -> dict[str, str]:
        password = base64.b64decode(self.get("secret", f"tidemark-user-{user}")["data"]["password"]).decode()
        return {
            "security.protocol": "SASL_SSL",
            "ssl.ca.pem": self.get("configmap", "tidemark-ca")["data"]["ca.crt"],
            "sasl.mechanism": "SCRAM-SHA-256",
            "sasl.username": user,
            "sasl.password": password,
        }

    def await_health(self, voters: int) -> None:
        def is_rolled_out() -> bool:
            pod_set = self.get("statefulset", "tidemark")
            status = pod_set["status"]
            counts = {status.get(name) for name in ("replicas", "updatedReplicas", "readyReplicas")}
            is_current = status.get("observedGeneration") == pod_set["metadata"]["generation"]
            return bool(is_current and counts == {pod_set["spec"]["replicas"]})

        wait_until("all pods to be ready", is_rolled_out)
        self.tidemark("cluster", "health", "--wait", f"{PATIENCE_S}s")
        quorum = self.tidemark("cluster", "quorum")
        assert (quorum["voters"], quorum["voters_alive"]) == (voters, voters), quorum
