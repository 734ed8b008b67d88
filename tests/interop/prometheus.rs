//! A real Prometheus scrapes a broker, and the test queries it for the results.

mod alerts;
mod dashboard;

use std::{
    fs,
    net::SocketAddr,
    path::Path,
    process::{Child, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tidemark_client::{
    AccessChanges, Client, ClientConfig, NewTopic, ProducerRecord, Security, TransactionalConfig,
};
use tidemark_tests::{
    cluster::{self, ClusterConfig},
    http,
    network::Kind,
    port::Port,
    process::BrokerConfig,
    raw::{Raw, batch},
    repository::{read, root},
    rigs::monitoring::expressions,
    tools::{debian_program, python},
};

/// How long Prometheus may take to start and scrape. It scrapes every second.
const TIMEOUT: Duration = Duration::from_mins(1);

struct Prometheus {
    child: Child,
    port: Port,
    _dir: tempfile::TempDir,
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        // Errors are ignored, because the process may have exited already.
        let _killed = self.child.kill();
        let _reaped = self.child.wait();
    }
}

impl Prometheus {
    /// Scrapes these targets, under the job name that annotated pods usually get.
    fn start(targets: &[SocketAddr]) -> Result<Self> {
        let targets: Vec<_> = targets.iter().map(ToString::to_string).collect();
        let job = json!({"job_name": "kubernetes-pods", "static_configs": [{"targets": targets}]});
        Self::with_job(&job)
    }

    fn with_job(job: &Value) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let port = Port::reserve()?;
        let address = port.address;
        let config = dir.path().join("prometheus.yml");
        // JSON is YAML, too.
        let settings = json!({
            "global": {"scrape_interval": "1s", "scrape_timeout": "1s", "evaluation_interval": "1s"},
            "rule_files": [root().join("deploy/prometheus/alerts.yml")],
            "scrape_configs": [job],
        });
        fs::write(&config, settings.to_string())?;
        let child = debian_program(&["prometheus"], "prometheus")?
            .command()
            .arg(format!("--config.file={}", config.display()))
            .arg(format!("--storage.tsdb.path={}", dir.path().join("data").display()))
            .arg(format!("--web.listen-address={address}"))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        Ok(Self { child, port, _dir: dir })
    }

    /// The value of an expression that selects one series, or `None` while there is none.
    fn query(&self, expression: &str) -> Option<f64> {
        let encoded =
            expression.bytes().fold(String::new(), |text, byte| format!("{text}%{byte:02X}"));
        // The connection is refused while Prometheus starts.
        let response =
            http::get(self.port.address, &format!("/api/v1/query?query={encoded}")).ok()?;
        let json: Value = serde_json::from_str(&response.body).ok()?;
        json["data"]["result"][0]["value"][1].as_str()?.parse().ok()
    }

    /// Polls until the expression has this value.
    fn wait_for(&self, expression: &str, value: f64) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let seen = self.query(expression);
            if seen == Some(value) {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "{expression} is {seen:?}, not {value}");
            // Prometheus sends no signal after a scrape.
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

#[test]
fn prometheus_reads_what_was_produced() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = BrokerConfig::new(dir.path())?.start()?;
    let mut raw = Raw::open(&broker)?;
    let partition = raw.create_topic("scraped", 1, &[])?[0];
    for _ in 0..7 {
        raw.produce(partition, &batch(&[b"one", b"two", b"three"]))??;
    }
    let prometheus = Prometheus::start(&[broker.http_address()])?;
    prometheus.wait_for("up", 1.0)?;
    prometheus.wait_for("sum(tidemark_records_in_total{topic=\"scraped\"})", 21.0)?;
    prometheus.wait_for("sum(tidemark_batches_in_total{topic=\"scraped\"})", 7.0)?;
    prometheus
        .wait_for("sum(tidemark_request_seconds_count{api=\"produce\",stage=\"total\"})", 7.0)
        .context("latency histograms")?;
    Ok(())
}

#[test]
fn a_transaction_shows_while_it_is_open_and_once_it_has_ended() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = BrokerConfig::new(dir.path())?.start()?;
    let prometheus = Prometheus::start(&[broker.http_address()])?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let client = Client::connect(ClientConfig::new(broker.address())).await?;
        client.admin().create_topic(NewTopic::new("open").partitions(1)).await?;
        let mut producer = client.transactional_producer(TransactionalConfig::new("one")).await?;
        let undecided = "sum(tidemark_undecided_records{topic=\"open\"})";
        producer.begin()?;
        for value in ["a", "b"] {
            producer.send(ProducerRecord::to("open").partition(0).value(value)).await?.await?;
        }
        prometheus.wait_for("sum(tidemark_transactions{state=\"open\"})", 1.0)?;
        prometheus.wait_for("sum(tidemark_transaction_oldest_open_seconds > bool 0)", 1.0)?;
        prometheus.wait_for(undecided, 2.0)?;
        prometheus.wait_for("sum(tidemark_stable_offset_held_seconds > bool 0)", 1.0)?;
        producer.commit().await?;
        prometheus
            .wait_for("sum(tidemark_transactions_ended_total{outcome=\"committed\"})", 1.0)?;
        prometheus.wait_for("sum(tidemark_transactions{state=\"open\"})", 0.0)?;
        prometheus.wait_for(undecided, 0.0)?;
        prometheus.wait_for("sum(tidemark_stable_offset_held_seconds)", 0.0)?;
        producer.close().await;
        Ok(())
    })
}

/// A secured broker serves its metrics to callers only if they log in as a user that may
/// describe the cluster.
#[test]
fn prometheus_logs_in() -> Result<()> {
    // The package is downloaded first, because the cluster's network namespace has no route to the
    // package index.
    debian_program(&["prometheus"], "prometheus")?;
    let dir = tempfile::tempdir()?;
    let path = |name: &str| dir.path().join(name).display().to_string();
    let (secure, login, password) = (path("secure"), path("login"), path("password"));
    fs::write(&password, "password of prometheus")?;
    cluster::with(ClusterConfig::nodes(1).network(Kind::Namespaces), |cluster| {
        cluster.cli().done(&["cluster", "secure", &secure]);
        cluster.terminate(1)?;
        cluster.set_flag(1, "security-dir", &secure)?;
        cluster.set_flag(1, "security-transition", "open")?;
        cluster.start_node(1)?;
        let target = cluster.addresses(1)?.http_listen;
        let plain = |path: &str| http::get(target, path).map(|response| response.status);
        ensure!(plain("/metrics")? == 200, "refused before there are rules");
        cluster.connect_as(Security::administrator(Path::new(&secure))?);
        let enforce = AccessChanges { enforced: Some(true), ..AccessChanges::default() };
        cluster.ask(async |admin| Ok(admin.change_access(enforce).await?))?;
        let deadline = Instant::now() + TIMEOUT;
        while plain("/metrics")? != 403 {
            ensure!(Instant::now() < deadline, "metrics are served without a login");
            std::thread::sleep(Duration::from_millis(50));
        }
        ensure!(plain("/health/live")? == 200, "probes need no login");

        let cli = cluster.cli().variable("TIDEMARK_SECURITY_DIR", &secure);
        let create = ["user", "create", "prometheus", "--password", "--save", &login];
        cli.pipe(&create, b"password of prometheus").exits(0);
        let ca = format!("{login}/ca.pem");
        let status = |login: &[&str]| -> Result<String> {
            let url = format!("https://{target}/metrics");
            let output = python("scrape.py", &[])?.args([&url, &ca]).args(login).output()?;
            ensure!(output.status.success(), "{output:?}");
            Ok(String::from_utf8(output.stdout)?.trim().to_owned())
        };
        ensure!(status(&[])? == "401", "no credentials");
        ensure!(status(&["prometheus", "wrong"])? == "401", "a wrong password");
        ensure!(status(&["prometheus", "password of prometheus"])? == "403", "no right");
        cli.done(&["user", "grant", "prometheus", "--allow", "describe cluster"]);
        let prometheus = Prometheus::with_job(&kubernetes_job(target, &ca, &password)?)?;
        let node = r#"tidemark:node{namespace="shop", instance="shop/tidemark-0", cluster_id!=""}"#;
        prometheus.wait_for(node, 1.0)?;
        prometheus.wait_for("count(up)", 1.0)
    })
}

/// The shipped job for Kubernetes. In place of service discovery, it is given the labels of Tidemark's
/// two ports and of another program's pod.
fn kubernetes_job(target: SocketAddr, ca: &str, password: &str) -> Result<Value> {
    let mut shipped: Value = serde_yaml_ng::from_str(&read("deploy/prometheus/kubernetes.yml"))?;
    let mut job = shipped["scrape_configs"][0].take();
    job["tls_config"]["ca_file"] = ca.into();
    job["basic_auth"]["password_file"] = password.into();
    let discovery = job.as_object_mut().and_then(|job| job.remove("kubernetes_sd_configs"));
    ensure!(discovery == Some(json!([{"role": "pod"}])));
    let pods = [("tidemark", 0, "http"), ("tidemark", 1, "data"), ("web", 0, "http")];
    let discovered = pods.map(|(name, ordinal, port)| {
        let labels = json!({
            "__meta_kubernetes_namespace": "shop",
            "__meta_kubernetes_pod_name": format!("{name}-{ordinal}"),
            "__meta_kubernetes_pod_label_app_kubernetes_io_name": name,
            "__meta_kubernetes_pod_container_port_name": port,
        });
        json!({"targets": [target.to_string()], "labels": labels})
    });
    job["static_configs"] = json!(discovered);
    Ok(job)
}

#[test]
fn prometheus_understands_its_configuration_the_alerts_and_every_query() -> Result<()> {
    let promtool = debian_program(&["prometheus"], "promtool")?;
    let check = |what: &str, file: &Path| -> Result<()> {
        let output = promtool.command().args(["check", what]).arg(file).output()?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{}: {said}", file.display());
        Ok(())
    };
    check("config", &root().join("deploy/prometheus/prometheus.yml"))?;
    check("rules", &root().join("deploy/prometheus/alerts.yml"))?;
    // The queries are checked as rules, because promtool checks only those without a server. The
    // variables and `label_values` belong to Grafana.
    let queries = expressions().into_iter().map(|(_, expression)| expression);
    let queries = queries.filter(|expression| !expression.starts_with("label_values("));
    let rules: Vec<Value> = queries
        .map(|query| query.replace("$__rate_interval", "1m"))
        .zip(0..)
        .map(|(query, number)| json!({ "record": format!("query_{number}"), "expr": query }))
        .collect();
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("queries.yml");
    // JSON is YAML, too.
    let all = json!({ "groups": [{ "name": "queries", "rules": rules }] });
    fs::write(&file, all.to_string())?;
    check("rules", &file)
}
