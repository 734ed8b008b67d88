"""Installs the Helm chart on a real Kubernetes cluster, and keeps Kafka clients running inside and outside it through restarts,
a lost volume and scaling. No record may be lost or duplicated. Then runs the scenarios of operations.py, and checks that
deploy/kubernetes starts.

    python3 tests/python/deploy/lifecycle.py target/release

`.ci/long kubernetes` installs what this needs. The logs stay in target/long/cluster/logs.
"""

import argparse
import json
import os
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

import operations
from commands import CHART, REPOSITORY, VERSION, CommandFailed, failure_of, run, wait_until
from releases import DIRECTORY, LOGS, TIMEOUT, Release
from traffic import PARTITIONS, Traffic

KUBE_UP = REPOSITORY / "tests/kube-up.sh"
NODE_ADDRESS = "10.244.0.1"
ZONE = "zone-a"
WRITE_PAUSE_TARGET_S = 0.5
PLACES = ("inside", "outside")


def inside(command: list[str]) -> None:
    """Runs a command in a pod of another namespace, with this machine's Python."""
    paths = sorted({"/lib", "/usr/lib", sys.base_prefix, sys.prefix, str(REPOSITORY), str(LOGS)})
    container = {
        "name": "client",
        "image": f"tidemark:{VERSION}",
        "command": command,
        # Without a request, a busy machine starves the consumer until its session times out.
        "resources": {"requests": {"cpu": "500m"}},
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


def delete_pod(release: Release, pod: str) -> None:
    before = release.pods()[pod]
    release.kubectl("delete", "pod", pod)
    wait_until("a new pod", lambda: release.pods().get(pod, before) != before)
    release.kubectl("wait", "--for=condition=Ready", f"pod/{pod}", TIMEOUT)
    release.await_health(3)


def install(release: Release) -> None:
    users: dict[str, Any] = {place: {"produce": [place], "consume": [place]} for place in PLACES}
    release.values = {
        "replicas": 3,
        "external": {"enabled": True},
        "topics": {place: {"partitions": PARTITIONS} for place in PLACES} | {"audit": {"partitions": 1}},
        "users": users | {"auditor": {"consume": ["audit", "inside"]}, "intern": {"admin": True}},
    }
    run("kubectl", "label", "node", "node", f"topology.kubernetes.io/zone={ZONE}")
    release.apply()
    release.await_health(3)
    assert [broker["rack"] for broker in release.brokers().values()] == [ZONE] * 3
    for line in release.kubectl("logs", "tidemark-0").splitlines():
        assert "level" in json.loads(line), line
    anonymous = ("exec", "tidemark-0", "--", "sh", "-c", "TIDEMARK_SECURITY_DIR= tidemark topic create intruder")
    assert "authentication required" in failure_of(lambda: release.kubectl(*anonymous))


def restart_all_pods(release: Release) -> None:
    before = release.pods()
    # The same pause that the rollout makes between its pods.
    release.kubectl("wait", "--for=jsonpath={.status.availableReplicas}=3", "statefulset/tidemark", TIMEOUT)
    release.kubectl("rollout", "restart", "statefulset/tidemark")
    release.kubectl("rollout", "status", "statefulset/tidemark", TIMEOUT)
    release.await_health(3)
    assert not before.items() & release.pods().items(), "a pod was not restarted"


def delete_a_pod(release: Release) -> None:
    delete_pod(release, f"tidemark-{release.tidemark('cluster', 'quorum')['leader'] - 1}")


def delete_a_volume(release: Release) -> None:
    before = release.get("pvc", "data-tidemark-1")["spec"]["volumeName"]
    release.kubectl("delete", "pvc", "data-tidemark-1", "--wait=false")
    delete_pod(release, "tidemark-1")
    assert release.get("pvc", "data-tidemark-1")["spec"]["volumeName"] != before


def scale_to_four(release: Release) -> None:
    """Also changes users and topics."""
    before, secrets = release.pods(), release.credentials("inside")
    users = {name: user for name, user in release.values["users"].items() if name != "intern"}
    topics = release.values["topics"] | {"audit": {"partitions": 2, "settings": {"retention_ms": 31536000000}}}
    release.apply(replicas=4, users=users | {"auditor": {"consume": ["audit"]}}, topics=topics)
    release.await_health(3)
    wait_until("broker 4 to lead partitions", lambda: release.brokers()[4]["leaders"] > 0)
    assert before.items() <= release.pods().items(), "scaling restarted a pod"
    assert release.credentials("inside") == secrets, "the upgrade changed the CA or a password"
    assert release.users() == ["auditor", *PLACES]
    release.tidemark("user", "can", "auditor", "read", "audit")
    failure_of(lambda: release.tidemark("user", "can", "auditor", "read", "inside"))
    assert len(release.tidemark("partition", "list", "audit")["partitions"]) == 2
    assert "31536000000" in json.dumps(release.tidemark("topic", "describe", "audit"))


def scale_to_three(release: Release) -> None:
    before = release.pods()
    refusal = failure_of(lambda: release.apply(replicas=3))
    assert "tidemark broker drain 4 --yes" in refusal, refusal
    assert release.pods() == before
    release.tidemark("broker", "drain", "4", "--yes")
    release.apply(replicas=3)
    release.await_health(3)
    assert list(release.brokers()) == [1, 2, 3]


def under_traffic(release: Release) -> None:
    install(release)
    places = zip(PLACES, (inside, outside), (f"tidemark.{release.namespace}.svc:9092", f"{NODE_ADDRESS}:31090"), strict=True)
    clients = {
        place: Traffic(launch, place, release.credentials(place) | {"bootstrap.servers": bootstrap}, LOGS / place)
        for place, launch, bootstrap in places
    }
    steps: dict[str, Callable[[Release], None]] = {
        "rolling restart": restart_all_pods,
        "delete a pod": delete_a_pod,
        "delete a volume": delete_a_volume,
        "second rolling restart": restart_all_pods,
        "scale to four": scale_to_four,
        "drain, scale to three": scale_to_three,
    }
    periods = {}
    for name, step in steps.items():
        print(f"{time.strftime('%T')} {name}", flush=True)
        start = time.monotonic()
        step(release)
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


def on_node(names: list[str], chart: Path) -> None:
    """Continues after a failure, because the scenarios are independent."""
    failed = []
    for name in names:
        print(f"{time.strftime('%T')} === {name}", flush=True)
        try:
            if name == MANIFESTS:
                check_manifests()
            else:
                with Release(name, chart) as release:
                    CHART_SCENARIOS[name](release)
        except (AssertionError, CommandFailed):
            traceback.print_exc()
            failed.append(name)
    sys.exit(f"failed: {' '.join(failed)}" if failed else 0)


CHART_SCENARIOS = {"traffic": under_traffic} | operations.SCENARIOS
MANIFESTS = "manifests"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="the directory with tidemarkd and tidemark")
    parser.add_argument("--on-node", action="store_true", help="run the checks; for use with `kube-up.sh run`")
    names = [*CHART_SCENARIOS, MANIFESTS]
    parser.add_argument("--only", nargs="+", choices=names, default=names, help="the scenarios to run")
    parser.add_argument("--chart", type=Path, default=CHART, help="another chart, such as an earlier one")
    options = parser.parse_args()
    if options.on_node:
        os.environ["PATH"] = f"{options.programs.resolve()}:{os.environ['PATH']}"
        return on_node(options.only, options.chart)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    run(KUBE_UP, "start", DIRECTORY, options.programs)
    try:
        sys.exit(subprocess.call([KUBE_UP, "run", DIRECTORY, sys.executable, "-B", *sys.argv, "--on-node"]))
    finally:
        run(KUBE_UP, "stop", DIRECTORY)


if __name__ == "__main__":
    main()
