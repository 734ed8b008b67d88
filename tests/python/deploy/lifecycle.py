"""Installs the Helm chart on a real Kubernetes cluster, and keeps Kafka clients running inside and outside it through restarts,
a lost volume and scaling. No record may be lost or duplicated. Also checks that deploy/kubernetes starts.

    python3 tests/python/deploy/lifecycle.py target/release

`.ci/long kubernetes` installs what this needs. The logs stay in target/long/cluster/logs.
"""

import argparse
import base64
import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from commands import PATIENCE_S, REPOSITORY, CommandFailed, failure_of, helm, run, wait_until
from traffic import PARTITIONS, Traffic

KUBE_UP = REPOSITORY / "tests/kube-up.sh"
DIRECTORY = REPOSITORY / "target/long/cluster"
LOGS = DIRECTORY / "logs"
NAMESPACE = "streaming"
NODE_ADDRESS = "10.244.0.1"
ZONE = "zone-a"
TIMEOUT = f"--timeout={PATIENCE_S}s"
WRITE_PAUSE_TARGET_S = 0.5
PLACES = ("inside", "outside")


def kubectl(*arguments: str, stdin: str = "") -> str:
    return run("kubectl", "--namespace", NAMESPACE, *arguments, stdin=stdin)


def get(*arguments: str) -> Any:
    return json.loads(kubectl("get", *arguments, "-o", "json"))


def tidemark(*arguments: str) -> Any:
    return json.loads(kubectl("exec", "tidemark-0", "--", "tidemark", "-o", "json", *arguments) or "null")


def brokers() -> dict[int, Any]:
    return {broker["id"]: broker for broker in tidemark("broker", "list")["brokers"]}


def pods() -> dict[str, str]:
    """The UID of each broker's pod."""
    listed = get("pods", "--selector", "app.kubernetes.io/component=broker")["items"]
    return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in listed}


def credentials(user: str) -> dict[str, str]:
    password = base64.b64decode(get("secret", f"tidemark-user-{user}")["data"]["password"]).decode()
    return {
        "security.protocol": "SASL_SSL",
        "ssl.ca.pem": get("configmap", "tidemark-ca")["data"]["ca.crt"],
        "sasl.mechanism": "SCRAM-SHA-256",
        "sasl.username": user,
        "sasl.password": password,
    }


def inside(command: list[str]) -> None:
    """Runs a command in a pod of another namespace, with this machine's Python."""
    paths = sorted({"/lib", "/usr/lib", sys.base_prefix, sys.prefix, str(REPOSITORY), str(LOGS)})
    container = {
        "name": "client",
        "image": "tidemark:0.1.0",
        "command": command,
        "env": [{"name": "PYTHONPATH", "value": os.environ.get("PYTHONPATH", "")}],
        "volumeMounts": [
            {"name": f"host-{at}", "mountPath": path, "readOnly": path != str(LOGS)} for at, path in enumerate(paths)
        ],
    }
    volumes = [{"name": f"host-{at}", "hostPath": {"path": path}} for at, path in enumerate(paths)]
    specification = {"containers": [container], "volumes": volumes, "restartPolicy": "Never", "securityContext": {"runAsUser": 0}}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "client"}, "spec": specification}
    run("kubectl", "create", "--filename", "-", stdin=json.dumps(pod))


def outside(command: list[str]) -> None:
    """Runs a command in a network that can reach the node, but neither pods nor Services."""
    run("ip", "netns", "add", "outside")
    run("ip", "link", "add", "outside", "up", "type", "veth", "peer", "name", "eth0", "netns", "outside")
    run("ip", "address", "add", "192.168.77.1/24", "dev", "outside")
    script = f"link set eth0 up\naddress add 192.168.77.2/24 dev eth0\nroute add {NODE_ADDRESS}/32 via 192.168.77.1\n"
    run("ip", "-netns", "outside", "-batch", "-", stdin=script)
    subprocess.Popen(["ip", "netns", "exec", "outside", *command])


class Release:
    """The chart's release. Each public method is a step of the test."""

    def __init__(self) -> None:
        users: dict[str, Any] = {place: {"produce": [place], "consume": [place]} for place in PLACES}
        self.values: dict[str, Any] = {
            "replicas": 3,
            "external": {"enabled": True},
            "topics": {place: {"partitions": PARTITIONS} for place in PLACES} | {"audit": {"partitions": 1}},
            "users": users | {"auditor": {"consume": ["audit", "inside"]}, "intern": {"admin": True}},
        }

    def _apply(self, **changes: Any) -> None:
        helm("upgrade", "--install", "--namespace", NAMESPACE, TIMEOUT, "tidemark", values=self.values | changes)
        self.values |= changes

    def _await_health(self) -> None:
        def is_rolled_out() -> bool:
            pod_set = get("statefulset", "tidemark")
            status = pod_set["status"]
            counts = {status.get(name) for name in ("replicas", "updatedReplicas", "readyReplicas")}
            return bool(status["observedGeneration"] == pod_set["metadata"]["generation"] and counts == {self.values["replicas"]})

        wait_until("all pods to be ready", is_rolled_out)
        tidemark("cluster", "health", "--wait", f"{PATIENCE_S}s")
        quorum = tidemark("cluster", "quorum")
        assert (quorum["voters"], quorum["voters_alive"]) == (3, 3), quorum

    def _delete(self, pod: str) -> None:
        before = pods()[pod]
        kubectl("delete", "pod", pod)
        wait_until("a new pod", lambda: pods().get(pod, before) != before)
        kubectl("wait", "--for=condition=Ready", f"pod/{pod}", TIMEOUT)
        self._await_health()

    def install(self) -> None:
        run("kubectl", "label", "node", "node", f"topology.kubernetes.io/zone={ZONE}")
        run("kubectl", "create", "namespace", NAMESPACE)
        run("kubectl", "label", "namespace", NAMESPACE, "pod-security.kubernetes.io/enforce=restricted")
        self._apply()
        self._await_health()
        assert [broker["rack"] for broker in brokers().values()] == [ZONE] * 3
        for line in kubectl("logs", "tidemark-0").splitlines():
            assert "level" in json.loads(line), line
        anonymous = ("exec", "tidemark-0", "--", "sh", "-c", "TIDEMARK_SECURITY_DIR= tidemark topic create intruder")
        assert "authentication required" in failure_of(lambda: kubectl(*anonymous))

    def restart_all_pods(self) -> None:
        before = pods()
        # The same pause that the rollout makes between its pods.
        kubectl("wait", "--for=jsonpath={.status.availableReplicas}=3", "statefulset/tidemark", TIMEOUT)
        kubectl("rollout", "restart", "statefulset/tidemark")
        kubectl("rollout", "status", "statefulset/tidemark", TIMEOUT)
        self._await_health()
        assert not before.items() & pods().items(), "a pod was not restarted"

    def delete_a_pod(self) -> None:
        self._delete(f"tidemark-{tidemark('cluster', 'quorum')['leader'] - 1}")

    def delete_a_volume(self) -> None:
        before = get("pvc", "data-tidemark-1")["spec"]["volumeName"]
        kubectl("delete", "pvc", "data-tidemark-1", "--wait=false")
        self._delete("tidemark-1")
        assert get("pvc", "data-tidemark-1")["spec"]["volumeName"] != before

    def scale_to_four(self) -> None:
        """Also changes users and topics."""
        before, secrets = pods(), credentials("inside")
        users = {name: user for name, user in self.values["users"].items() if name != "intern"}
        topics = self.values["topics"] | {"audit": {"partitions": 2, "settings": {"retention_ms": 31536000000}}}
        self._apply(replicas=4, users=users | {"auditor": {"consume": ["audit"]}}, topics=topics)
        self._await_health()
        wait_until("broker 4 to lead partitions", lambda: brokers()[4]["leaders"] > 0)
        assert before.items() <= pods().items(), "scaling restarted a pod"
        assert credentials("inside") == secrets, "the upgrade changed the CA or a password"
        assert sorted(user["name"] for user in tidemark("user", "list")["users"]) == ["auditor", *PLACES]
        tidemark("user", "can", "auditor", "read", "audit")
        failure_of(lambda: tidemark("user", "can", "auditor", "read", "inside"))
        assert len(tidemark("partition", "list", "audit")["partitions"]) == 2
        assert "31536000000" in json.dumps(tidemark("topic", "describe", "audit"))

    def scale_to_three(self) -> None:
        before = pods()
        refusal = failure_of(lambda: self._apply(replicas=3))
        assert "tidemark broker drain 4 --yes" in refusal, refusal
        assert pods() == before
        tidemark("broker", "drain", "4", "--yes")
        self._apply(replicas=3)
        self._await_health()
        assert list(brokers()) == [1, 2, 3]


def check_chart() -> None:
    release = Release()
    release.install()
    places = zip(PLACES, (inside, outside), (f"tidemark.{NAMESPACE}.svc:9092", f"{NODE_ADDRESS}:31090"), strict=True)
    clients = {
        place: Traffic(launch, place, credentials(place) | {"bootstrap.servers": bootstrap}, LOGS / place)
        for place, launch, bootstrap in places
    }
    steps: dict[str, Callable[[], None]] = {
        "rolling restart": release.restart_all_pods,
        "delete a pod": release.delete_a_pod,
        "delete a volume": release.delete_a_volume,
        "second rolling restart": release.restart_all_pods,
        "scale to four": release.scale_to_four,
        "drain, scale to three": release.scale_to_three,
    }
    periods = {}
    for name, step in steps.items():
        print(f"{time.strftime('%T')} {name}", flush=True)
        start = time.monotonic()
        step()
        periods[name] = (start, time.monotonic())

    histories = {place: traffic.finish() for place, traffic in clients.items()}
    for place, history in histories.items():
        history.verify()
        print(f"{place}: {len(history.sent)} records, none lost or duplicated")
    print(f"{'':24}{'duration':>10}{'write pause':>24}{'end-to-end delay':>24}\n{'':34}" + f"{'inside':>12}{'outside':>12}" * 2)
    restart_pause = 0.0
    for name, (start, end) in periods.items():
        writes = [history.longest_wait(history.acknowledged, start, end) for history in histories.values()]
        reads = [history.longest_wait(history.consumed, start, end) for history in histories.values()]
        print(f"{name:24}{end - start:8.0f} s" + "".join(f"{seconds:10.2f} s" for seconds in writes + reads))
        if name.endswith("rolling restart"):
            restart_pause = max(restart_pause, *writes)
    print(f"longest write pause in a rolling restart: {restart_pause:.2f} s (target: {WRITE_PAUSE_TARGET_S} s)")


def check_manifests() -> None:
    run("kubectl", "apply", "--kustomize", REPOSITORY / "deploy/kubernetes")
    run("kubectl", "wait", "--for=jsonpath={.status.readyReplicas}=3", "statefulset/tidemark", TIMEOUT)
    script = "tidemark topic create t -r 3 >&2 && echo hello | tidemark produce t >&2 && tidemark consume t --exit-at-end"
    assert run("kubectl", "exec", "tidemark-0", "--", "sh", "-c", script) == "hello\n"
    print("deploy/kubernetes: ready")


def save_logs() -> None:
    (LOGS / "pods.log").write_text(kubectl("describe", "pods") + kubectl("get", "events"))
    for pod in get("pods")["items"]:
        name = pod["metadata"]["name"]
        with contextlib.suppress(CommandFailed):
            (LOGS / f"{name}.log").write_text(kubectl("logs", name))


def on_node() -> None:
    try:
        check_chart()
    finally:
        save_logs()
    # Makes room on a small machine.
    run("helm", "uninstall", "--namespace", NAMESPACE, "tidemark")
    check_manifests()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="the directory with tidemarkd and tidemark")
    parser.add_argument("--on-node", action="store_true", help="run the checks; for use with `kube-up.sh run`")
    options = parser.parse_args()
    if options.on_node:
        return on_node()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    run(KUBE_UP, "start", DIRECTORY, options.programs)
    try:
        sys.exit(subprocess.call([KUBE_UP, "run", DIRECTORY, sys.executable, "-B", *sys.argv, "--on-node"]))
    finally:
        run(KUBE_UP, "stop", DIRECTORY)


if __name__ == "__main__":
    main()
