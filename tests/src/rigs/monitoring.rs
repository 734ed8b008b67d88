//! The alerts and dashboards in `deploy/`, and the metrics that the manual lists.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::{cluster::Cluster, http, repository::read};

/// Every query of the alerts and the dashboard, with its location.
pub fn expressions() -> Vec<(String, String)> {
    let mut found = Vec::new();
    for rule in rules() {
        let name = rule["alert"].as_str().or(rule["record"].as_str()).expect("a name");
        found.push((format!("rule {name}"), rule["expr"].as_str().expect("text").to_owned()));
    }
    let dashboard = dashboard();
    let mut take = |place: &str, query: &Value| {
        found.push((format!("dashboard, {place}"), query.as_str().expect("text").to_owned()));
    };
    for panel in dashboard["panels"].as_array().expect("panels") {
        for target in panel["targets"].as_array().into_iter().flatten() {
            take(panel["title"].as_str().expect("a title"), &target["expr"]);
        }
    }
    for annotation in dashboard["annotations"]["list"].as_array().expect("annotations") {
        take("annotations", &annotation["expr"]);
    }
    for variable in dashboard["templating"]["list"].as_array().expect("variables") {
        if variable["type"] == "query" {
            take("variables", &variable["query"]["query"]);
        }
    }
    found
}

pub fn rules() -> Vec<Value> {
    let text = read("deploy/prometheus/alerts.yml");
    let alerts: Value = serde_yaml_ng::from_str(&text).expect("alerts.yml is YAML");
    let groups = alerts["groups"].as_array().expect("groups");
    groups.iter().flat_map(|group| group["rules"].as_array().expect("rules")).cloned().collect()
}

pub fn dashboard() -> Value {
    let text = read("deploy/grafana/dashboards/tidemark.json");
    serde_json::from_str(&text).expect("the dashboard is JSON")
}

/// Every metric in `docs/operations/metrics.md`, with its labels. A test of the broker keeps that
/// table equal to the code.
pub fn metrics() -> BTreeMap<String, Vec<String>> {
    let page = read("docs/operations/metrics.md");
    let labels = |cell: &str| words(cell).map(str::to_owned).collect();
    table(&page, "metrics").map(|row| (row[0].clone(), labels(&row[2]))).collect()
}

/// Checks that the nodes together expose every documented metric with this prefix.
pub fn assert_exposed(cluster: &Cluster, prefix: &str) -> Result<()> {
    let mut exposed = String::new();
    for id in cluster.ids() {
        exposed += &http::get(cluster.addresses(id)?.http_listen, "/metrics")?.body;
    }
    for name in metrics().keys().filter(|name| name.starts_with(prefix)) {
        ensure!(exposed.contains(&format!("# TYPE {name} ")), "{name} is not exposed");
    }
    Ok(())
}

/// The rows of a Markdown table between its marker comments, as cells without backticks.
pub fn table<'a>(document: &'a str, name: &str) -> impl Iterator<Item = Vec<String>> + use<'a> {
    let (start, end) = (format!("<!-- {name} -->"), format!("<!-- end {name} -->"));
    let rest = document.split_once(&start).expect("the table's start is marked").1;
    let rows = rest.split_once(&end).expect("the table's end is marked").0;
    rows.lines().filter(|line| line.starts_with("| `")).map(|line| {
        line.trim_matches('|')
            .split('|')
            .map(|cell| cell.trim().trim_matches('`').to_owned())
            .collect()
    })
}

pub fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}
