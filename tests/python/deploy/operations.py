"""What operators do with the Helm chart, as docs/operations/kubernetes.md describes it. `lifecycle.py` runs these scenarios."""

import json
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from commands import CommandFailed, failure_of, helm, released_chart, run, wait_until
from releases import TIMEOUT, Release

SMALL: dict[str, Any] = {"replicas": 1, "minReadySeconds": 0, "topics": {"orders": {"partitions": 1}}}
APP = {"app": {"consume": ["orders"]}}
INTERN = {"intern": {"admin": True}}
NEW_PASSWORD = "another $ecret password"


def install(release: Release, voters: int = 1, **values: Any) -> None:
    """Also writes a record."""
    release.apply(**SMALL | values)
    release.await_health(voters)
    release.shell("echo first | tidemark produce orders")


def check_record(release: Release) -> None:
    assert release.shell("tidemark consume orders --exit-at-end") == "first\n"


def log_in(release: Release, credentials: dict[str, str]) -> None:
    login = {
        "brokers": [f"tidemark-0.{release.namespace}.svc:9092"],
        "user": credentials["sasl.username"],
        "password": credentials["sasl.password"],
        "ca": credentials["ssl.ca.pem"],
    }
    text = "".join(f"{key} = {json.dumps(value)}\n" for key, value in login.items())
    release.shell("cat > /tmp/login.toml && TIDEMARK_SECURITY_DIR= tidemark --login /tmp/login.toml topic list", stdin=text)


def check_credentials(release: Release, expected: dict[str, str]) -> None:
    assert release.credentials("app") == expected, "the CA or the password has changed"
    log_in(release, expected)


def change_password(release: Release) -> dict[str, str]:
    release.kubectl("patch", "secret", "tidemark-user-app", "--patch", json.dumps({"stringData": {"password": NEW_PASSWORD}}))
    release.apply()
    credentials: dict[str, str] = release.credentials("app")
    assert credentials["sasl.password"] == NEW_PASSWORD
    return credentials


def growth(release: Release) -> None:
    install(release)
    # With --wait, Helm runs no Job before the pods are ready, so the brokers must add the controllers themselves.
    release.apply("--wait", replicas=3)
    release.await_health(3)
    release.apply(replicas=5, controllers=5)
    release.await_health(5)
    refusal = failure_of(lambda: release.apply(controllers=3))
    assert "tidemark cluster remove-controller 5 --yes" in refusal, refusal
    for node in ("5", "4"):
        release.tidemark("cluster", "remove-controller", node, "--yes")
    release.apply(controllers=3)
    release.await_health(3)
    # Controllers that were removed do not return by themselves.
    release.apply(controllers=5)
    release.await_health(5)
    check_record(release)


def reinstall(release: Release) -> None:
    install(release, users=APP | INTERN)
    credentials = release.credentials("app")
    release.helm("uninstall", "--wait", "--cascade=foreground")
    release.apply(users=APP)
    release.await_health(1)
    check_credentials(release, credentials)
    assert release.users() == ["app"]
    check_record(release)


def restored_acls(release: Release) -> None:
    install(release, users=APP | INTERN)
    release.apply(users=APP)
    # What a restore without the key leaves: ACLs, but no password.
    release.tidemark("user", "grant", "intern", "--token", "--admin")
    release.apply()
    release.tidemark("user", "create", "intern")
    failure_of(lambda: release.tidemark("user", "can", "intern", "read", "orders"))


def rollback(release: Release) -> None:
    install(release, users=APP)
    leaked = release.credentials("app")
    credentials = change_password(release)
    release.apply(users=APP | INTERN)
    release.helm("rollback", "1")
    check_credentials(release, credentials)
    failure_of(lambda: log_in(release, leaked))
    assert release.users() == ["app"]
    release.helm("rollback", "3")
    log_in(release, release.credentials("intern"))


def released(release: Release) -> None:
    """Upgrades a release that the chart of f786c966 has installed."""
    with released_chart() as old:
        current, release.chart = release.chart, old
        install(release, users=APP | INTERN)
    release.chart, credentials = current, release.credentials("app")
    upgrade = (str(current), "--reuse-values")
    for step in (("upgrade", *upgrade), ("rollback", "1"), ("upgrade", *upgrade)):
        release.helm(*step)
        release.await_health(1)
        check_credentials(release, credentials)
    # A Secret that is replaced loses the mark that keeps Helm from deleting it.
    release.kubectl("annotate", "secret", "tidemark-user-app", "helm.sh/resource-policy-")
    for _ in range(2):
        release.apply(users=APP)
        check_credentials(release, credentials)
    assert release.users() == ["app"]
    credentials = change_password(release)
    release.helm("rollback")
    check_credentials(release, credentials)
    check_record(release)


def template(release: Release) -> None:
    def apply(**values: Any) -> None:
        values = SMALL | {"tls": {"existingCaSecret": "ca"}} | values
        manifests = helm("template", "--namespace", release.namespace, "tidemark", values=values, chart=release.chart)

        def run_job(name: str) -> None:
            selector = f"--selector=app.kubernetes.io/component={name}"
            job = release.kubectl("apply", "--filename=-", selector, "--output=name", stdin=manifests).strip()
            release.kubectl("wait", "--for=condition=Complete", TIMEOUT, job)

        run_job("guard")
        release.kubectl("apply", "--filename=-", stdin=manifests)
        run_job("provision")
        release.await_health(1)

    with tempfile.TemporaryDirectory() as directory:
        run("tidemark", "cluster", "secure", f"{directory}/secure")
        release.kubectl("create", "secret", "generic", "ca", f"--from-file={directory}/secure/cluster.pem")
    release.kubectl("create", "secret", "generic", "login", f"--from-literal=password={NEW_PASSWORD}")
    reader = {"consume": ["orders"], "existingSecret": "login"}
    apply(users={"app": reader})
    apply(users={"app": reader | {"consume": ["prices"]}, "audit": reader}, topics={"prices": {}})
    assert release.users() == ["app", "audit"]
    release.tidemark("topic", "describe", "prices")
    release.tidemark("user", "can", "app", "read", "prices")
    # The same values as at first.
    apply(users={"app": reader})
    failure_of(lambda: release.tidemark("user", "can", "app", "read", "prices"))


def mistyped_setting(release: Release) -> None:
    install(release)
    pods = release.pods()
    assert "--default-partitions" in failure_of(lambda: release.apply(settings={"defualt_partitions": 6}))
    assert release.pods() == pods
    assert "retention_ms" in failure_of(lambda: release.apply(topics={"orders": {"settings": {"retention_m": "1d"}}}))


def host_names(release: Release) -> None:
    def status(host: str, port: int, path: str) -> str:
        request = f"GET {path} HTTP/1.0\r\nHost: {host}:{port}\r\n\r\n"
        response: str = release.shell(f"exec 3<>/dev/tcp/127.0.0.1/{port} && cat >&3 && sed 1q <&3", stdin=request)
        return response.split()[1]

    install(release, tls={"enabled": False}, settings={"console_hosts": "console.example.com"})
    bootstrap = f"tidemark.{release.namespace}.svc"
    for port, path in ((9092, "/subjects"), (9644, "/console/api/cluster")):
        for host in (bootstrap, f"{bootstrap}.cluster.local", "console.example.com"):
            assert status(host, port, path) == "200", f"{host}:{port}"
        assert status("other.example.com", port, path).startswith("4")


def topic_defaults(release: Release) -> None:
    def await_default(name: str, value: int) -> None:
        def is_in_effect() -> bool:
            defaults = release.tidemark("cluster", "defaults")["defaults"]
            return any((one["name"], one["value"]) == (name, str(value)) for one in defaults)

        release.await_health(1)
        wait_until(f"the default {name}={value}", is_in_effect)

    defaults = {"retention_ms": "30d", "max_batch_bytes": 16777216}
    install(release, topicDefaults=defaults)
    await_default("max_batch_bytes", 16777216)
    shorter, pods = defaults | {"retention_ms": "1s"}, release.pods()
    refusal = failure_of(lambda: release.apply(topicDefaults=shorter))
    assert "orders" in refusal and release.pods() == pods, refusal
    check_record(release)
    code = refusal.split("confirmTopicDefaults=")[1].split("`")[0]
    release.apply(topicDefaults=shorter, confirmTopicDefaults=code)
    await_default("retention_ms", 1000)
    release.apply(topicDefaults=defaults | {"retention_ms": "1d"})
    await_default("retention_ms", 86400000)
    release.shell("echo second | tidemark produce orders")
    assert "confirmTopicDefaults" in failure_of(lambda: release.helm("rollback"))


def mirror_source(release: Release) -> None:
    """The source is another release. Its trust store is in a Secret of its own, as an operator for Kafka provides it."""
    with Release("source") as source, tempfile.TemporaryDirectory() as directory:
        install(source, users=INTERN)
        login = source.credentials("intern")
        properties = f"""
            bootstrap.servers=tidemark.source.svc:9092
            security.protocol=SASL_SSL
            ssl.truststore.location=/opt/kafka/ca.p12
            ssl.truststore.password=changeit
            sasl.mechanism=SCRAM-SHA-256
            sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \\
                username="intern" password="{login["sasl.password"]}";
        """
        ca, store = Path(directory, "ca.crt"), Path(directory, "ca.p12")
        ca.write_text(login["ssl.ca.pem"])
        run("openssl", "pkcs12", "-export", "-nokeys", "-in", ca, "-out", store, "-passout", "pass:changeit")
        release.kubectl("create", "secret", "generic", "sources", f"--from-literal=kafka.properties={properties}")
        release.kubectl("create", "secret", "generic", "kafka-ca", f"--from-file={store}")
        release.apply(**SMALL | {"topics": {}}, mirrors={"existingSourcesSecret": "sources", "extraSecrets": ["kafka-ca"]})
        release.await_health(1)
        release.shell("tidemark mirror start kafka --topics orders --yes")
        wait_until("the copy", lambda: release.shell("tidemark consume orders --exit-at-end") == "first\n")


def lost_quorum(release: Release) -> None:
    def is_degraded() -> bool:
        try:
            release.tidemark("cluster", "health")
        except CommandFailed as failure:
            return "--recover-quorum" in str(failure)
        return False

    install(release, voters=3, replicas=3)
    release.kubectl("delete", "pvc", "data-tidemark-1", "data-tidemark-2", "--wait=false")
    release.kubectl("delete", "pod", "tidemark-1", "tidemark-2")
    wait_until("the loss of the quorum", is_degraded)
    copy = ("--copy-to=recovery", "--container=tidemark", "--same-node", "--profile=restricted")
    release.kubectl("debug", "tidemark-0", *copy, "--", "sleep", "infinity")
    release.kubectl("scale", "statefulset", "tidemark", "--replicas=0")
    release.kubectl("wait", "--for=delete", "pod", "--selector=app.kubernetes.io/component=broker", TIMEOUT)
    release.kubectl("wait", "--for=condition=Ready", "pod/recovery", TIMEOUT)
    release.kubectl("exec", "recovery", "--", "tidemarkd", "--node-id=1", "--recover-quorum", "--yes")
    release.kubectl("delete", "pod", "recovery", "--now")
    release.helm("upgrade", str(release.chart), "--reuse-values", "--force-conflicts")
    release.await_health(3)
    check_record(release)


SCENARIOS: dict[str, Callable[[Release], None]] = {
    scenario.__name__.replace("_", "-"): scenario
    for scenario in (
        growth,
        reinstall,
        restored_acls,
        rollback,
        released,
        template,
        mistyped_setting,
        host_names,
        topic_defaults,
        mirror_source,
        lost_quorum,
    )
}
