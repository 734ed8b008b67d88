//! Checks that `deploy/` and `docker-compose.yml` refer only to metrics, labels and settings that
//! exist, and to versioned images. `.ci/long` runs the deployments.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use serde::Deserialize as _;
use serde_json::Value;
use tidemark_protocol::release::VERSION;
use tidemark_tests::{
    repository::{read, tracked},
    rigs::monitoring::{dashboard, expressions, metrics, rules, table, words},
};

/// Labels that Prometheus adds, or that belong to the buckets of a histogram.
const LABELS_OF_PROMETHEUS: &[&str] = &["job", "instance", "le"];
/// Metrics of Prometheus itself.
const METRICS_OF_PROMETHEUS: &[&str] = &["up"];
/// Environment variables that are not broker settings.
const OTHER_VARIABLES: &[&str] = &[
    "TIDEMARK_BINARIES",
    "TIDEMARK_BROKERS",
    "TIDEMARK_COMMIT",
    "TIDEMARK_LOG",
    "TIDEMARK_PROFILE",
];

#[test]
fn every_metric_of_alerts_and_dashboards_exists_and_has_the_labels_it_is_asked_for() {
    let known = metrics();
    let mut missing = BTreeSet::new();
    let mut named = 0;
    for (place, expression) in expressions() {
        for use_of in uses(&expression) {
            named += 1;
            let Some(labels) = known.get(base_name(&use_of.metric, &known)) else {
                missing.insert(format!("{} ({place})", use_of.metric));
                continue;
            };
            for label in use_of.labels {
                let is_there =
                    labels.contains(&label) || LABELS_OF_PROMETHEUS.contains(&label.as_str());
                if !is_there {
                    missing.insert(format!("label {label} of {} ({place})", use_of.metric));
                }
            }
        }
    }
    assert!(named > 80, "only {named} uses of metrics found");
    assert!(missing.is_empty(), "no such metrics or labels: {missing:#?}");
}

#[test]
fn every_metric_that_the_documents_mention_exists() {
    let known = metrics();
    // Log filters contain crate names, which look like metrics.
    let crates: BTreeSet<String> = tracked("Cargo.toml")
        .iter()
        .filter_map(|path| Some(Path::new(path).parent()?.file_name()?.to_str()?.to_owned()))
        .map(|folder| format!("tidemark_{folder}"))
        .collect();
    for document in tracked(".md").iter().filter(|path| path.starts_with("docs/operations/")) {
        let text = read(document);
        let mentioned = words(&text)
            .filter(|word| word.starts_with("tidemark_") || word.starts_with("process_"));
        let missing: BTreeSet<_> = mentioned
            // The name of the Debian package's file continues with its version.
            .filter(|word| !word.ends_with("_0"))
            .filter(|word| !crates.contains(*word) && !known.contains_key(base_name(word, &known)))
            .collect();
        assert!(missing.is_empty(), "{document}: no such metrics: {missing:?}");
    }
}

#[test]
fn every_alert_has_a_severity_a_summary_and_a_description() {
    let mut names = BTreeSet::new();
    for rule in rules().into_iter().filter(|rule| rule["record"].is_null()) {
        let name = rule["alert"].as_str().expect("a name").to_owned();
        let text = |of: &str, key: &str| rule[of][key].as_str().unwrap_or_default().to_owned();
        assert!(["page", "ticket"].contains(&text("labels", "severity").as_str()), "{name}");
        assert!(!text("annotations", "summary").is_empty(), "{name}");
        assert!(text("annotations", "description").ends_with('.'), "{name}");
        assert!(names.insert(name.clone()), "{name} is defined twice");
    }
    assert!(names.len() >= 20, "{} alerts", names.len());
    // Each alert must appear on the page that says what to do about it.
    let page = read("docs/operations/monitoring.md");
    let explained = page.split("### What to do about each alert").nth(1).expect("there is a table");
    let explained: BTreeSet<_> = words(explained).collect();
    for name in names {
        let short = name.strip_prefix("Tidemark").expect("alerts begin with the product's name");
        assert!(explained.contains(short), "docs/operations/monitoring.md does not explain {name}");
    }
}

#[test]
fn every_dashboard_panel_has_a_query_and_overlaps_no_other() {
    let dashboard = dashboard();
    let mut taken = BTreeSet::new();
    for panel in dashboard["panels"].as_array().expect("panels") {
        let title = panel["title"].as_str().expect("a title");
        let place = |key: &str| panel["gridPos"][key].as_u64().expect("a place");
        for column in place("x")..place("x") + place("w") {
            assert!(column < 24, "{title} leaves the page");
            for line in place("y")..place("y") + place("h") {
                assert!(taken.insert((column, line)), "{title} covers another panel");
            }
        }
        let is_row = panel["type"] == "row";
        assert_eq!(panel["targets"].as_array().is_none_or(Vec::is_empty), is_row, "{title}");
    }
}

#[test]
fn every_variable_is_a_setting() {
    let page = read("docs/operations/settings.md");
    let settings: BTreeSet<String> = table(&page, "settings")
        .map(|row| format!("TIDEMARK_{}", row[0].to_ascii_uppercase()))
        .collect();
    assert!(settings.contains("TIDEMARK_NODE_ID"), "{settings:?}");
    for path in shipped() {
        let text = read(&path);
        for word in
            words(&text).filter(|word| word.starts_with("TIDEMARK_") && !word.ends_with('_'))
        {
            let is_known = settings.contains(word) || OTHER_VARIABLES.contains(&word);
            assert!(is_known, "{path}: {word} is not a setting");
        }
    }
}

#[test]
fn every_yaml_file_parses_and_grants_no_privileges() {
    let is_yaml = |path: &&String| [".yml", ".yaml"].iter().any(|end| path.ends_with(end));
    for path in shipped().iter().filter(is_yaml) {
        // Helm templates are YAML only once they are rendered, which `.ci/long chart` checks.
        let text = if path.contains("/templates/") { "{}".to_owned() } else { read(path) };
        for document in serde_yaml_ng::Deserializer::from_str(&text) {
            let value =
                Value::deserialize(document).unwrap_or_else(|error| panic!("{path}: {error}"));
            assert!(!value.is_null(), "{path} has an empty document");
        }
        for banned in ["privileged:", "hostNetwork:", "hostPath:", "SYS_ADMIN", "docker.sock"] {
            assert!(!read(path).contains(banned), "{path}: {banned}");
        }
    }
}

#[test]
fn every_image_has_a_version() {
    let mut images = Vec::new();
    for path in shipped() {
        for line in read(&path).lines() {
            let line = line.trim();
            let image = line.strip_prefix("image:").or_else(|| line.strip_prefix("FROM "));
            let Some(image) = image.and_then(|rest| rest.split_whitespace().next()) else {
                continue;
            };
            // Skip images that come from a variable: a stage of the same file, or a value of the
            // Helm chart.
            if image.starts_with("${") || image.starts_with("\"{{") {
                continue;
            }
            let tag = image.rsplit_once(':').map(|(_, tag)| tag);
            assert!(tag.is_some_and(|tag| tag != "latest"), "{path}: {image} has no version");
            images.push(image.to_owned());
        }
    }
    let ours: BTreeSet<_> = images.iter().filter(|image| image.starts_with("tidemark:")).collect();
    assert_eq!(ours, BTreeSet::from([&format!("tidemark:{VERSION}")]));
}

#[test]
fn the_chart_and_the_instructions_have_the_version_of_the_product() {
    let versions = format!("\nversion: {VERSION}\nappVersion: {VERSION}\n");
    assert!(read("deploy/helm/tidemark/Chart.yaml").contains(&versions));
    let pages = ["docs/operations/installing.md", "docs/operations/containers.md"];
    let java = ["docs/guides/java.md", "docs/guides/examples/java/pom.xml"];
    for path in pages.into_iter().chain(["deploy/Dockerfile"]).chain(java) {
        let text = read(path);
        for prefix in ["tidemark:", "tidemark-", "tidemark_", "-test:", "<tidemark.version>"] {
            for rest in text.split(prefix).skip(1) {
                let is_version = rest.starts_with(|c: char| c.is_ascii_digit());
                assert!(!is_version || rest.starts_with(VERSION), "{path} names another version");
            }
        }
    }
}

/// Cargo does not propagate the workspace's version to dependencies, or to the package `tidemark`,
/// which is outside the workspace.
#[test]
fn every_package_has_the_version_of_the_workspace() {
    let version = format!("version = \"{}\"", env!("CARGO_PKG_VERSION"));
    assert!(read("deploy/cargo/Cargo.toml").contains(&format!("\n{version}\n")));
    let workspace = read("Cargo.toml");
    let ours = workspace.lines().filter(|line| line.starts_with("tidemark-"));
    let dated: Vec<_> = ours.filter(|line| line.contains("version")).collect();
    assert_eq!(dated.len(), 4, "the client library and what it needs");
    assert!(dated.iter().all(|line| line.contains(&version)), "{dated:?}");
}

/// `cargo package` finds a package among the others of one command only if it may be published.
#[test]
fn every_crate_that_is_packaged_may_be_published() {
    let script = read("deploy/packages.sh");
    let command = script.lines().find(|line| line.starts_with("cargo package")).expect("one line");
    let packages: Vec<_> = command.split(" -p ").skip(1).map(str::trim).collect();
    assert_eq!(packages.len(), 4, "{command}");
    for manifest in tracked("Cargo.toml") {
        let text = read(&manifest);
        if packages.iter().any(|package| text.contains(&format!("\nname = \"{package}\"\n"))) {
            assert!(text.contains("\npublish = true"), "{manifest}");
        }
    }
}

/// A metric in an expression, and the labels it is selected by.
struct Use {
    metric: String,
    labels: Vec<String>,
}

fn uses(expression: &str) -> Vec<Use> {
    let mut found = Vec::new();
    let mut rest = expression;
    while let Some(start) = rest.find(|c: char| c.is_ascii_alphabetic() || c == '_') {
        let word_end = |text: &str| {
            text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len())
        };
        let word = &rest[start..start + word_end(&rest[start..])];
        rest = &rest[start + word.len()..];
        let (selector, after) = match rest.strip_prefix('{').and_then(|it| it.split_once('}')) {
            Some((selector, after)) => (selector, after),
            None => ("", rest),
        };
        rest = after;
        let is_metric = word.starts_with("tidemark_") || word.starts_with("process_");
        if is_metric && !METRICS_OF_PROMETHEUS.contains(&word) {
            let labels = selector.split(',').filter_map(|it| it.split_once(['=', '!']));
            let labels = labels.map(|(label, _)| label.trim().to_owned()).collect();
            found.push(Use { metric: word.to_owned(), labels });
        }
    }
    found
}

/// A metric's name in the table, which omits the suffixes of a histogram's series.
fn base_name<'a>(name: &'a str, known: &BTreeMap<String, Vec<String>>) -> &'a str {
    let endings = ["_bucket", "_sum", "_count"];
    let bases = endings.iter().filter_map(|ending| name.strip_suffix(ending));
    bases.into_iter().find(|base| known.contains_key(*base)).unwrap_or(name)
}

/// All files that are used to deploy Tidemark.
fn shipped() -> Vec<String> {
    let all = tracked("");
    let shipped = all.into_iter().filter(|path| path.starts_with("deploy/"));
    shipped.chain(["docker-compose.yml".to_owned()]).collect()
}

/// `@system-service` has neither call in systemd 252.
#[test]
fn the_systemd_unit_allows_the_residency_calls() {
    let unit = read("deploy/tidemarkd.service");
    let filters = unit.lines().filter_map(|line| line.strip_prefix("SystemCallFilter="));
    let allowed: Vec<_> = filters.flat_map(str::split_whitespace).collect();
    assert!(allowed.contains(&"cachestat") && allowed.contains(&"mincore"), "{allowed:?}");
}
