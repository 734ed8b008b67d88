//! The dashboard's queries and the rules, evaluated on the metrics of three real nodes.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tidemark_client::NewTopic;
use tidemark_tests::{
    cluster::{self, ClusterConfig},
    rigs::monitoring::expressions,
    tools::debian_program,
};

use super::{Prometheus, TIMEOUT};

/// The dashboard's queries and their places, with its variables set to show one whole cluster.
fn queries(cluster_id: &str) -> Vec<(String, String)> {
    let variables =
        [("$cluster", cluster_id), ("$job", ".*"), ("$instance", ".*"), ("$__rate_interval", "2m")];
    let fill = |query| variables.iter().fold(query, |it: String, (name, to)| it.replace(name, to));
    let panels = expressions().into_iter().filter_map(|(place, query)| {
        Some((place.strip_prefix("dashboard, ")?.to_owned(), fill(query)))
    });
    panels.filter(|(place, _)| place != "variables").collect()
}

#[test]
fn every_panel_has_data_and_a_dead_node_shows() -> Result<()> {
    // The package is downloaded first, because the cluster's network namespace has no route to the
    // package index.
    debian_program(&["prometheus"], "prometheus")?;
    let bucket = tempfile::tempdir()?;
    let url = format!("file://{}", bucket.path().display());
    cluster::with(ClusterConfig::nodes(3).flag("bucket-url", &url), |cluster| {
        let targets = cluster.ids().into_iter().map(|id| Ok(cluster.addresses(id)?.http_listen));
        let prometheus = Prometheus::start(&targets.collect::<Result<Vec<_>>>()?)?;
        cluster.create_topic(NewTopic::new("orders").partitions(1).replication_factor(3))?;
        let cli = cluster.cli();
        cli.pipe(&["produce", "orders"], b"a\nb\nc\n").exits(0);
        cli.done(&["consume", "orders", "--group", "billing", "--offset", "start", "-n", "1"]);

        let own = queries(&cluster.metadata()?.cluster_id);
        let deadline = Instant::now() + TIMEOUT;
        for (panel, query) in &own {
            // Some series are hidden while they are zero.
            let query = query.trim_end_matches(" > 0");
            while prometheus.query(query).is_none() {
                ensure!(Instant::now() < deadline, "{panel} has no data: {query}");
                std::thread::sleep(Duration::from_millis(200));
            }
        }
        for (panel, query) in queries("another") {
            let query = query.trim_end_matches(" or vector(0)");
            ensure!(prometheus.query(query).is_none(), "{panel} shows another cluster");
        }
        let query = |panel: &str| own.iter().find(|(it, _)| it == panel).map_or("", |it| &it.1);
        prometheus.wait_for(query("Nodes ready"), 1.0)?;

        // The series of an error code appears in the panel with its first error.
        prometheus
            .wait_for(r#"count(tidemark_error_responses_total{error="TopicExists"})"#, 3.0)?;
        ensure!(!cli.run(&["topic", "create", "orders"]).is_done());
        let exists = query("Errors, by code").replace("{job", r#"{error="TopicExists", job"#);
        prometheus.wait_for(&format!("{exists} > bool 0"), 1.0)?;

        cluster.kill(2)?;
        prometheus.wait_for(query("Nodes ready"), 2.0 / 3.0)?;
        let down = cluster.addresses(2)?.http_listen;
        for labels in [
            r#"alertname="TidemarkVoterSilent", voter="2", cluster_id!="""#,
            &format!(r#"alertname="TidemarkBrokerDown", instance="{down}""#),
        ] {
            prometheus.wait_for(&format!("ALERTS{{{labels}}}"), 1.0)?;
        }
        Ok(())
    })
}
