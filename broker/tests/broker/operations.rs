//! Checks the documentation against the broker: the settings, topic settings, metrics and health
//! reasons in `docs/operations/`, and the Kafka APIs in `docs/kafka.md`.
//!
//! To regenerate the tables, run
//! `UPDATE_DOCS=1 cargo test -p tidemark-broker --test broker operations:: -- --test-threads 1`.

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use tidemark_controller::settings as topics;
use tidemark_protocol::{
    kafka::{apis::APIS, streams},
    queue::ACCEPTS_DEAD_LETTERS,
};
use tidemark_runtime::{config::settings, health::Reason, metrics::table};

#[test]
fn the_settings_table_is_the_list_of_settings() {
    let rows = settings::SETTINGS.iter().map(|setting| {
        let default = match setting.default {
            "" => "unset".to_owned(),
            default => format!("`{default}`"),
        };
        let bounds = setting.bounds.map_or_default(|(low, high)| format!("{low} to {high}"));
        format!("| `{}` | {default} | {bounds} | {} |", setting.name, setting.doc_text())
    });
    let head = "| Setting | Default | Bounds | Meaning |\n|---|---|---|---|";
    assert_in(&page("operations/settings.md"), "settings", head, rows);
}

#[test]
fn the_topic_settings_table_is_the_controllers() {
    let rows =
        topics::SETTINGS.iter().chain(topics::BUCKET).chain(topics::SCHEMAS).map(|setting| {
            format!("| `{}` | {} | {} |", setting.name, topic_default(setting), setting.doc)
        });
    let head = "| Setting | Default | Meaning |\n|---|---|---|";
    assert_in(&page("operations/settings.md"), "topic-settings", head, rows);
}

#[test]
fn the_metrics_table_is_the_list_of_metrics() {
    let rows = table::METRICS.iter().map(|metric| {
        let labels: Vec<_> = metric.labels.iter().map(|label| format!("`{label}`")).collect();
        let kind = metric.kind.name();
        format!("| `{}` | {kind} | {} | {} |", metric.name, labels.join(", "), metric.help)
    });
    let head = "| Metric | Kind | Labels | Meaning |\n|---|---|---|---|";
    assert_in(&page("operations/metrics.md"), "metrics", head, rows);
}

#[test]
fn every_health_reason_is_explained() {
    let document = fs::read_to_string(page("operations/monitoring.md")).unwrap();
    for reason in Reason::ALL {
        assert!(
            document.contains(&format!("| `{}` |", reason.name())),
            "{} is missing",
            reason.name()
        );
    }
}

#[test]
fn the_table_of_kafkas_apis_is_what_is_served() {
    let rows = APIS.iter().map(|api| format!("| {:?} | {} to {} |", api.key, api.min, api.max));
    let of_streams = streams::Api::ALL.iter();
    let rows =
        rows.chain(of_streams.map(|api| format!("| {api:?} | 0 to {} |", streams::VERSION_MAX)));
    assert_in(&page("kafka.md"), "kafka-apis", "| API | Versions |\n|---|---|", rows);
}

#[test]
fn the_table_of_kafkas_topic_settings_is_the_controllers() {
    let effective = topics::SETTINGS.iter().chain(topics::BUCKET).filter(|it| !it.kafka.is_empty());
    let effective = effective.chain(topics::find(ACCEPTS_DEAD_LETTERS));
    let rows =
        effective.map(|it| format!("| `{}` | `{}` | {} |", it.kafka, it.name, topic_default(it)));
    let ignored = topics::WITHOUT_EFFECT.iter().filter(|it| it.kafka != ACCEPTS_DEAD_LETTERS);
    let ignored = ignored.map(|it| format!("| `{}` | no effect | |", it.kafka));
    let head = "| Kafka | Tidemark | Default here |\n|---|---|---|";
    assert_in(&page("kafka.md"), "kafka-topic-settings", head, rows.chain(ignored));
}

#[test]
fn the_table_of_queue_settings_is_the_queues() {
    let rows = tidemark_queue::settings::SETTINGS.iter().map(|it| {
        let default =
            if it.default.is_empty() { String::new() } else { format!("`{}`", it.default) };
        format!("| `{}` | {default} | {} | {} |", it.name, it.bounds(), it.doc)
    });
    let head = "| Setting | Default | Values | Meaning |\n|---|---|---|---|";
    assert_in(&page("operations/queues.md"), "queue-settings", head, rows);
}

/// What a topic gets if it does not set the value. For two settings that is not the listed default.
fn topic_default(setting: &topics::Setting) -> String {
    match setting.kafka {
        "remote.storage.enable" => "unset".to_owned(),
        "min.insync.replicas" => "`2` with three replicas".to_owned(),
        _ => format!("`{}`", setting.default),
    }
}

fn page(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(name)
}

/// The document has exactly this table between `<!-- name -->` and `<!-- end name -->`.
fn assert_in(path: &Path, name: &str, head: &str, rows: impl Iterator<Item = String>) {
    let expected = format!("\n{head}\n{}\n", rows.collect::<Vec<_>>().join("\n"));
    let document = fs::read_to_string(path).unwrap();
    let (start, end) = (format!("<!-- {name} -->"), format!("<!-- end {name} -->"));
    let (before, rest) = document.split_once(&start).expect("the table's start is marked");
    let (found, after) = rest.split_once(&end).expect("the table's end is marked");
    if env::var_os("UPDATE_DOCS").is_some() {
        fs::write(path, format!("{before}{start}{expected}{end}{after}")).unwrap();
        return;
    }
    for line in expected.lines() {
        assert!(found.lines().any(|known| known == line), "{} lacks: {line}", path.display());
    }
    for line in found.lines() {
        assert!(
            expected.lines().any(|known| known == line),
            "{} has too much: {line}",
            path.display()
        );
    }
    assert_eq!(found, expected, "the {name} table has its rows in another order");
}
