"""Lints the Helm chart, and checks what it renders and which values it rejects. Needs Helm, but no cluster.

    python3 tests/python/deploy/chart.py
"""

import json
import os
import shutil
import tempfile
import unittest
from functools import partial
from pathlib import Path
from typing import Any

import yaml
from commands import CHART, REPOSITORY, failure_of, helm, released_chart, run

ISSUER = {"certManager": {"issuerRef": {"name": "company", "kind": "ClusterIssuer"}}}
MONITORING = {name: {"enabled": True} for name in ("serviceMonitor", "prometheusRule", "dashboard")}
LOAD_BALANCERS = {"enabled": True, "type": "LoadBalancer", "domain": "kafka.example.com"}
# For every process that sees a bucket's URL.
NO_CLOUD = {"AWS_ACCESS_KEY_ID": "dummy", "AWS_SECRET_ACCESS_KEY": "dummy", "AWS_ENDPOINT_URL": "http://127.0.0.1:1"}


def render(chart: Path = CHART, /, **values: Any) -> dict[str, Any]:
    """The resources, by kind and name."""
    documents = yaml.safe_load_all(helm("template", "--namespace", "data", "shop", values=values, chart=chart))
    return {f"{one['kind']}/{one['metadata']['name']}": one for one in documents if one}


def pod(resources: dict[str, Any]) -> Any:
    return resources["StatefulSet/shop-tidemark"]["spec"]["template"]


def jobs(resources: dict[str, Any]) -> dict[str, Any]:
    return {one["metadata"]["name"]: one for one in resources.values() if one["kind"] == "Job"}


def mounted_secrets(resources: dict[str, Any], path: str) -> list[str]:
    spec = pod(resources)["spec"]
    [name] = [one["name"] for one in spec["containers"][0]["volumeMounts"] if one["mountPath"] == path]
    [volume] = [one for one in spec["volumes"] if one["name"] == name]
    return [source["secret"]["name"] for source in volume["projected"]["sources"]]


def started_with(resources: dict[str, Any], ordinal: int) -> dict[str, str]:
    """The variables that a pod's start script passes to the broker."""
    container = pod(resources)["spec"]["containers"][0]
    variables = {one["name"]: one["value"] for one in container["env"] if "value" in one}
    variables |= {"POD_NAME": f"shop-tidemark-{ordinal}", "HOST_IP": "fd00::7"}
    script = container["command"][2].replace("$$", "$").replace('exec tidemarkd "$@" > /dev/null', "env")
    variables |= NO_CLOUD
    output = run("env", "-i", *(f"{name}={value}" for name, value in variables.items()), "bash", "-c", script)
    return dict(line.split("=", 1) for line in output.splitlines())


class Chart(unittest.TestCase):
    def test_lint(self) -> None:
        for values in ({}, {"tls": {"enabled": False}}, {"tls": ISSUER, "monitoring": MONITORING, "external": LOAD_BALANCERS}):
            helm("lint", "--strict", values=values)

    def test_scaling_does_not_restart_pods(self) -> None:
        values = {"tls": ISSUER, "external": LOAD_BALANCERS}
        self.assertEqual(pod(render(**values)), pod(render(**values, replicas=7, users={"app": {"admin": True}})))

    def test_the_guard_sees_the_topics_as_the_plan_has_them(self) -> None:
        topics = {"orders": {"partitions": 3, "settings": {"retention_ms": "1d"}}, "a.b": {}}
        resources = render(topics=topics, confirmTopicChanges="delete-0123abcd+delete-4567cdef")
        [guard] = [job for name, job in jobs(resources).items() if "guard" in name]
        variables = guard["spec"]["template"]["spec"]["containers"][0]["env"]
        lines = [one["value"] for one in variables if one["name"].startswith("topic_definition_")]
        expected = [{"topics": {name: topics[name]}} for name in sorted(topics)]
        self.assertEqual(list(yaml.safe_load_all("\n".join(lines))), expected)
        self.assertEqual(["{}", *lines], resources["ConfigMap/shop-tidemark-provisioning"]["data"]["plan"].splitlines())

    def test_users_are_defined_without_their_secrets(self) -> None:
        resources = render(users={"app": {"consume": ["orders*"], "existingSecret": "app"}})
        documents = yaml.safe_load_all(resources["ConfigMap/shop-tidemark-provisioning"]["data"]["access"])
        app = {"consume": ["orders*"], "password": {"file": "/etc/tidemark/passwords/app"}}
        self.assertEqual(list(documents), [{}, {"users": {"app": app}}])

    def test_controllers(self) -> None:
        for replicas, controllers, expected in ((1, "auto", 1), (2, "auto", 1), (6, "auto", 3), (6, 5, 5)):
            listed = started_with(render(replicas=replicas, controllers=controllers), 0)["TIDEMARK_CONTROLLERS"]
            self.assertEqual(listed.split(","), [f"{n + 1}@shop-tidemark-{n}.data.svc:9092" for n in range(expected)])

    def test_settings_keep_their_notation(self) -> None:
        resources = render(settings={"journal_bytes": 536870912, "auto_create_topics": False})
        arguments = pod(resources)["spec"]["containers"][0]["args"]
        self.assertEqual(arguments, ["--auto-create-topics=false", "--journal-bytes=536870912", "--log-format=json"])

    def test_audit_settings(self) -> None:
        arguments = pod(render(audit={"retention": "365d", "retentionBytes": 2**33}))["spec"]["containers"][0]["args"]
        self.assertEqual(arguments, ["--log-format=json", "--audit-retention=365d", "--audit-retention-bytes=8589934592"])

    def test_the_bucket_reaches_only_the_brokers(self) -> None:
        bucket = {"url": "s3://acme/shop", "lag": "1m", "existingSecret": "keys", "env": {"AWS_ALLOW_HTTP": True}}
        resources = render(bucket=bucket, serviceAccountName="backup")
        expected = {"TIDEMARK_BUCKET_URL": "s3://acme/shop", "TIDEMARK_BUCKET_LAG": "1m", "AWS_ALLOW_HTTP": "true"}
        self.assertLessEqual(expected.items(), started_with(resources, 0).items())
        self.assertEqual(pod(resources)["spec"]["containers"][0]["envFrom"], [{"secretRef": {"name": "keys"}}])
        self.assertEqual(pod(resources)["spec"]["serviceAccountName"], "backup")
        self.assertEqual([name for name, one in resources.items() if '"keys"' in json.dumps(one)], ["StatefulSet/shop-tidemark"])
        self.assertNotIn("TIDEMARK_BUCKET_LAG", started_with(render(), 0))

    def test_the_sources_of_mirrors_are_mounted_where_the_brokers_read_them(self) -> None:
        resources = render(mirrors={"existingSourcesSecret": "kafka-client", "extraSecrets": ["kafka-ca"]})
        directory = started_with(resources, 0)["TIDEMARK_SOURCES_DIR"]
        self.assertEqual(mounted_secrets(resources, directory), ["kafka-client", "kafka-ca"])
        self.assertNotIn("TIDEMARK_SOURCES_DIR", started_with(render(), 0))

    def test_the_bucket_key_is_mounted_where_the_brokers_read_it(self) -> None:
        resources = render(bucket={"url": "s3://acme/shop", "existingKeySecret": "backup-key"})
        spec = pod(resources)["spec"]
        volume = next(one for one in spec["volumes"] if one.get("secret", {}).get("secretName") == "backup-key")
        mount = next(one for one in spec["containers"][0]["volumeMounts"] if one["name"] == volume["name"])
        path = f"{mount['mountPath']}/{volume['secret']['items'][0]['path']}"
        self.assertEqual(started_with(resources, 0)["TIDEMARK_BUCKET_KEY_FILE"], path)
        users = [name for name, one in resources.items() if "backup-key" in json.dumps(one)]
        self.assertEqual(users, ["StatefulSet/shop-tidemark"])
        self.assertNotIn("TIDEMARK_BUCKET_KEY_FILE", started_with(render(bucket={"url": "s3://acme/shop"}), 0))

    def test_external_addresses(self) -> None:
        for external, expected in (
            ({"enabled": True}, "[fd00::7]:31092"),
            ({"enabled": True, "hosts": ["a", "b", "c"], "nodePort": 30000}, "b:30002"),
            (LOAD_BALANCERS, "shop-tidemark-1.kafka.example.com:9094"),
        ):
            resources = render(external=external)
            self.assertEqual(started_with(resources, 1)["TIDEMARK_ADVERTISED_LISTENERS"], f"external={expected}")
            port = resources["Service/shop-tidemark-1-external"]["spec"]["ports"][0]
            self.assertEqual(str(port.get("nodePort", port["port"])), expected.rsplit(":", 1)[1])

    def test_the_certificate_names_every_address(self) -> None:
        external = {"enabled": True, "hosts": ["a.example.com", "203.0.113.7"]}
        certificate = render(replicas=2, tls=ISSUER, external=external)["Certificate/shop-tidemark"]["spec"]
        services = [f"shop-tidemark{suffix}.data.svc" for suffix in ("", "-0", "-1")]
        self.assertEqual((certificate["dnsNames"], certificate["ipAddresses"]), ([*services, "a.example.com"], ["203.0.113.7"]))

    def test_existing_secrets_make_the_output_reproducible(self) -> None:
        values = {"tls": {"existingCaSecret": "ca"}, "users": {"app": {"admin": True, "existingSecret": "app"}}}
        self.assertEqual(render(**values, jobNameSeed="5e1f"), render(**values, jobNameSeed="5e1f"))

    def test_each_apply_runs_new_jobs(self) -> None:
        self.assertFalse(jobs(render()).keys() & jobs(render()).keys())
        self.assertFalse(jobs(render(jobNameSeed=1)).keys() & jobs(render(jobNameSeed=2)).keys())
        self.assertLessEqual(max(map(len, jobs(render(fullnameOverride="a" * 45)))), 63)

    def test_no_revision_contains_a_password_or_the_ca(self) -> None:
        resources = render(users={"app": {"admin": True}})
        for name in ("Secret/shop-tidemark-user-app", "Secret/shop-tidemark-cluster-ca", "ConfigMap/shop-tidemark-ca"):
            self.assertEqual(resources[name]["metadata"].get("annotations", {}).get("helm.sh/hook"), "pre-install,pre-upgrade")

    def test_secrets_in_the_release_need_no_hooks(self) -> None:
        resources = render(users={"app": {"admin": True}}, secretsInRelease=True)
        for name in ("Secret/shop-tidemark-user-app", "Secret/shop-tidemark-cluster-ca", "ConfigMap/shop-tidemark-ca"):
            self.assertNotIn("helm.sh/hook", resources[name]["metadata"]["annotations"])

    def test_the_guard_checks_what_the_brokers_start_with(self) -> None:
        defaults = {"cleanup_policy": "compact, delete", "segment_bytes": 2**30}
        resources = render(settings={"default_partitions": 6}, topicDefaults=defaults)
        flags = pod(resources)["spec"]["containers"][0]["args"]
        self.assertIn("--topic-defaults=cleanup_policy=compact,delete,segment_bytes=1073741824", flags)
        [guard] = [job for name, job in jobs(resources).items() if "guard" in name]
        self.assertLessEqual(set(flags), set(guard["spec"]["template"]["spec"]["containers"][0]["args"]))

    def test_the_brokers_accept_the_names_of_their_services(self) -> None:
        resources = render(settings={"console_hosts": "a.example.com,b.example.com"}, external=LOAD_BALANCERS)
        hosts = started_with(resources, 0).get("TIDEMARK_CONSOLE_HOSTS", "").split(",")
        self.assertLessEqual({"shop-tidemark.data.svc", "shop-tidemark.kafka.example.com", "b.example.com"}, set(hosts))
        self.assertEqual(pod(resources)["spec"]["containers"][0]["args"], ["--log-format=json"])

    def test_the_values_of_the_released_chart_suffice(self) -> None:
        """`helm upgrade --reuse-values` takes no defaults from the new chart."""
        with released_chart() as old, tempfile.TemporaryDirectory() as directory:
            chart = shutil.copytree(CHART, Path(directory, "tidemark"))
            shutil.copy(old / "values.yaml", chart)
            values = {"tls": {"existingCaSecret": "ca"}, "jobNameSeed": 1}
            resources, expected = render(chart, **values), render(**values)
        self.assertEqual(resources.keys(), expected.keys())
        self.assertEqual(pod(resources), pod(expected))

    def test_required_anti_affinity(self) -> None:
        template = pod(render(antiAffinity="required"))
        [term] = template["spec"]["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
        self.assertEqual(term["labelSelector"]["matchLabels"], template["metadata"]["labels"])

    def test_alerts_and_dashboard_are_those_of_the_repository(self) -> None:
        resources = render(monitoring=MONITORING)
        alerts = yaml.safe_load((REPOSITORY / "deploy/prometheus/alerts.yml").read_text())
        self.assertEqual(resources["PrometheusRule/shop-tidemark"]["spec"], alerts)
        dashboard = json.loads((REPOSITORY / "deploy/grafana/dashboards/tidemark.json").read_text())
        self.assertEqual(json.loads(resources["ConfigMap/shop-tidemark-dashboard"]["data"]["tidemark.json"]), dashboard)

    def test_the_service_monitor_selects_each_pod_once(self) -> None:
        resources = render(monitoring=MONITORING, external=LOAD_BALANCERS)
        wanted = resources["ServiceMonitor/shop-tidemark"]["spec"]["selector"]["matchLabels"].items()
        selected = [name for name, one in resources.items() if wanted <= one["metadata"]["labels"].items()]
        self.assertEqual(selected, ["Service/shop-tidemark-nodes"])

    def test_bad_values_are_explained(self) -> None:
        cases: list[tuple[dict[str, Any], str]] = [
            ({"replica": 3}, "replica"),
            ({"replicas": 0}, "replicas"),
            ({"controllers": 2}, "controllers"),
            ({"controllers": 5}, "`controllers` exceeds `replicas`"),
            ({"settings": {"node_id": 1}}, "remove `settings.node_id`"),
            ({"settings": {"topic_defaults": "retention_ms=1h"}}, "move `settings.topic_defaults`"),
            ({"audit": {"retention": "1d"}, "settings": {"audit_retention": "2d"}}, "either `audit.retention`"),
            ({"mirrors": {"extraSecrets": ["kafka-ca"]}}, "without `mirrors.existingSourcesSecret`"),
            ({"bucket": {"url": "file:///tmp"}}, "url"),
            ({"bucket": {"existingSecret": "keys"}}, "without `bucket.url`"),
            ({"bucket": {"existingKeySecret": "key"}}, "without `bucket.url`"),
            ({"users": {"a b": {"admin": True}}}, "a b"),
            ({"users": {"app": {"consume": []}}}, "`users.app` has no permissions"),
            ({"users": {"app": {"admin": True}}, "tls": {"enabled": False}}, "tls.enabled=true"),
            ({"users": {"prometheus": {"admin": True}}, "monitoring": MONITORING}, "remove `users.prometheus`"),
            ({"topics": {"orders": {"replicationFactor": 4}}}, "`topics.orders.replicationFactor` exceeds"),
            ({"tls": ISSUER | {"existingCertificateSecret": "own"}}, "not both"),
            ({"external": {"enabled": True, "type": "LoadBalancer"}}, "address of its load balancer"),
            ({"external": {"enabled": True, "hosts": ["a"]}}, "each of the 3 brokers"),
            ({"external": {"enabled": True}, "tls": ISSUER}, "cert-manager must know"),
        ]
        for values, explanation in cases:
            with self.subTest(values):
                self.assertIn(explanation, failure_of(partial(render, **values)))


if __name__ == "__main__":
    os.environ |= NO_CLOUD
    unittest.main()
