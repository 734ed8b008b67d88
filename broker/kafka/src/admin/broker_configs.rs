//! Broker configs for Kafka clients: Tidemark's own settings, and the effective values under
//! Kafka's names. They are read at startup; only the topic defaults and the reassignment throttle
//! can be changed at run time.

use std::time::Duration;

use tidemark_controller::{TopicDefaults, names::quote, settings::ValueType};
use tidemark_coordinator::GroupConfig;
use tidemark_node::coordinators::topics::{self, GROUPS, TRANSACTIONS};
use tidemark_protocol::{
    ErrorCode, Failure, kafka::messages::incremental_alter_configs_request::AlterableConfig,
    limits::BATCH_BYTES_MAX, messages::ReassignPartitionsRequest,
};
use tidemark_runtime::config::{NodeConfig, value};
use tidemark_security::audit::Action;
use tidemark_service::{Guarded, audit, broker::Broker, cluster::moves::begin_moves};
use tracing::level_filters::LevelFilter;

use super::{
    configs::{
        AlterOptions, BY_DEFAULT, CHANGED_ON_BROKER, Entry, OF_BROKER, OF_CLUSTER, OF_LOGGER,
    },
    default_configs,
    topic_configs::{DELETE, SET},
};
use crate::TIMEOUT_MS;

/// Kafka throttles both ends of a copy, each by itself. Here one bound holds for both.
const THROTTLES: [&str; 2] =
    ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];

/// Tools offer their ACL functions if a broker names an authorizer.
const AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

/// Kafka's name, the setting here that decides, if there is one, and the value in force.
type Row = (&'static str, &'static str, fn(&NodeConfig) -> String);

/// What tools ask for.
const NAMES: &[Row] = &[
    ("advertised.listeners", "advertised_address", |it| {
        format!("PLAINTEXT://{}", it.advertised_address.as_ref().unwrap_or(&it.listen))
    }),
    ("auto.create.topics.enable", "auto_create_topics", |it| it.auto_create_topics.to_string()),
    ("broker.id", "node_id", |it| it.node_id.to_string()),
    ("broker.rack", "rack", |it| it.rack.clone().unwrap_or_default()),
    ("connections.max.idle.ms", "idle_timeout", |it| ms(it.idle_timeout)),
    ("default.replication.factor", "default_replication_factor", |it| {
        it.default_replication_factor.to_string()
    }),
    ("delete.topic.enable", "", |_| true.to_string()),
    ("group.consumer.heartbeat.interval.ms", "group_heartbeat_interval", |it| {
        ms(it.group_heartbeat_interval)
    }),
    ("group.consumer.session.timeout.ms", "group_session_timeout", |it| {
        ms(it.group_session_timeout)
    }),
    ("group.max.session.timeout.ms", "", |_| {
        GroupConfig::default().classic_session_timeout_ms.1.to_string()
    }),
    ("group.max.size", "group_members_max", |it| it.group_members_max.to_string()),
    ("group.min.session.timeout.ms", "group_session_timeout_min", |it| {
        ms(it.group_session_timeout_min)
    }),
    ("listeners", "listen", |it| format!("PLAINTEXT://{}", it.listen)),
    ("log.dir", "data_dir", |it| it.data_dir.display().to_string()),
    ("log.dirs", "data_dir", |it| it.data_dir.display().to_string()),
    ("log.retention.hours", "", |_| (7 * 24).to_string()),
    ("max.connections", "max_connections", |it| it.max_connections.to_string()),
    ("node.id", "node_id", |it| it.node_id.to_string()),
    ("num.io.threads", "shard_threads", |it| it.shard_threads.to_string()),
    ("num.network.threads", "network_threads", |it| it.network_threads.to_string()),
    ("num.partitions", "default_partitions", |it| it.default_partitions.to_string()),
    ("offsets.retention.minutes", "group_offset_retention", |it| {
        // 0: for ever.
        let minutes = it.group_offset_retention.as_secs() / 60;
        if minutes == 0 { i32::MAX.to_string() } else { minutes.to_string() }
    }),
    ("process.roles", "roles", |it| {
        match it.roles {
            value::Roles::Broker => "broker",
            value::Roles::Controller => "controller",
            value::Roles::Both => "broker,controller",
        }
        .to_owned()
    }),
    // Followers take a batch of any size.
    ("replica.fetch.max.bytes", "", |_| BATCH_BYTES_MAX.to_string()),
    ("replica.lag.time.max.ms", "replica_lag_timeout", |it| ms(it.replica_lag_timeout)),
    ("socket.request.max.bytes", "max_kafka_request_bytes", |it| {
        it.max_kafka_request_bytes.to_string()
    }),
    ("transaction.max.timeout.ms", "transaction_timeout_max", |it| ms(it.transaction_timeout_max)),
];

/// The numbers among them that are no `int` to Kafka's clients.
const LONGS: [&str; 2] = ["connections.max.idle.ms", "replica.lag.time.max.ms"];

fn ms(time: Duration) -> String {
    time.as_millis().to_string()
}

/// All settings of this broker: its own, those by Kafka's names, and the defaults of topics.
pub(crate) fn entries(broker: &Broker) -> Vec<Entry> {
    let own = broker.config.settings();
    let mut entries = throttles(broker);
    for (name, ours, value) in NAMES {
        let decides = own.iter().find(|setting| setting.name == *ours);
        let source = decides.map_or(BY_DEFAULT, |setting| source(&setting.source));
        let doc = decides.map_or_else(|| "Fixed value.".to_owned(), |setting| setting.doc.clone());
        let mut entry = fixed_entry((*name).to_owned(), value(&broker.config), source, doc);
        if entry.value_type == ValueType::Long && !LONGS.contains(name) {
            entry.value_type = ValueType::Int;
        }
        entries.push(entry);
    }
    entries.extend(from_metadata(broker));
    entries.extend(default_configs::entries(broker));
    entries.extend(own.into_iter().map(|setting| {
        let source = source(&setting.source);
        fixed_entry(setting.name, setting.value, source, setting.doc)
    }));
    entries
}

/// Kafka's settings for what the cluster's state decides here.
fn from_metadata(broker: &Broker) -> [Entry; 3] {
    let image = broker.image();
    let replicas = |name: &str, topic: &str| {
        let existing = image.topic(topic).map(|topic| usize::from(topic.replication_factor()));
        let count = existing.unwrap_or_else(|| topics::replicas(&image).into());
        let doc = format!("The replication factor of {topic}. It grows with the cluster, up to 3.");
        let entry = fixed_entry(name.to_owned(), count.to_string(), BY_DEFAULT, doc);
        Entry { value_type: ValueType::Int, ..entry }
    };
    let authorizer = if image.access().enforced { AUTHORIZER } else { "" }.to_owned();
    let doc = "Kafka's authorizer while ACLs are enforced, and otherwise empty.".to_owned();
    [
        replicas("offsets.topic.replication.factor", GROUPS),
        replicas("transaction.state.log.replication.factor", TRANSACTIONS),
        fixed_entry("authorizer.class.name".to_owned(), authorizer, BY_DEFAULT, doc),
    ]
}

fn source(name: &str) -> i8 {
    if name == "default" { BY_DEFAULT } else { OF_BROKER }
}

fn fixed_entry(name: String, value: String, source: i8, doc: String) -> Entry {
    let value_type = if value.parse::<i64>().is_ok() {
        ValueType::Long
    } else if value.parse::<bool>().is_ok() {
        ValueType::Boolean
    } else {
        ValueType::String
    };
    let synonyms = vec![(name.clone(), value.clone(), source)];
    Entry { name, value, source, is_read_only: true, value_type, doc, synonyms }
}

/// The default resource of all brokers: what was changed while they run.
pub(crate) fn of_cluster(broker: &Broker) -> Vec<Entry> {
    let mut entries = default_configs::entries(broker);
    entries.retain(|entry| entry.source == OF_CLUSTER);
    entries.extend(throttles(broker));
    entries
}

fn throttles(broker: &Broker) -> Vec<Entry> {
    let Some(bound) = broker.image().replication_throttle() else { return Vec::new() };
    let doc = "Replication throttle for reassignments, in bytes per second.";
    let throttle = |name: &&str| Entry {
        is_read_only: false,
        ..fixed_entry((*name).to_owned(), bound.to_string(), CHANGED_ON_BROKER, doc.to_owned())
    };
    THROTTLES.iter().map(throttle).collect()
}

/// The level of everything that has no filter of its own.
pub(crate) fn root_logger() -> Entry {
    let level = LevelFilter::current().to_string().to_ascii_uppercase();
    let doc = "The most verbose level that is logged.".to_owned();
    Entry { synonyms: Vec::new(), ..fixed_entry("root".to_owned(), level, OF_LOGGER, doc) }
}

/// Consumer groups have the settings of their brokers.
pub(crate) fn of_groups(broker: &Broker) -> Vec<Entry> {
    let all = entries(broker).into_iter().filter_map(|entry| {
        let name = entry.name.strip_prefix("group.")?;
        name.starts_with("consumer.").then(|| Entry { name: name.to_owned(), ..entry })
    });
    all.collect()
}

/// The defaults of a subscription to client metrics. Tidemark has no such subscriptions.
pub(crate) fn of_client_metrics() -> Vec<Entry> {
    let doc = "Client metrics subscriptions are not supported.";
    let row = |(name, value, value_type): (&str, &str, ValueType)| Entry {
        value_type,
        ..fixed_entry(name.to_owned(), value.to_owned(), BY_DEFAULT, doc.to_owned())
    };
    [
        ("interval.ms", "300000", ValueType::Int),
        ("match", "", ValueType::List),
        ("metrics", "", ValueType::List),
    ]
    .map(row)
    .into()
}

/// Changes the throttle, and with `is_default` the topic defaults. Everything else can be deleted, which
/// changes nothing, but not set. With `replaces`, what the resource has and the request lacks is removed.
pub(crate) async fn alter(
    broker: &Guarded,
    is_default: bool,
    configs: &[AlterableConfig],
    AlterOptions { replaces, validate_only }: AlterOptions,
) -> Result<(), Failure> {
    // 0 removes the throttle. It is described as a setting of each broker.
    let (mut bound, mut defaults) = ((replaces && !is_default).then_some(0), Vec::new());
    for one in configs {
        let name = one.name.as_str();
        if let Some(setting) = default_configs::find(name).filter(|_| is_default) {
            defaults.push((setting, one));
            continue;
        }
        let is_throttle = THROTTLES.contains(&name);
        match (one.config_operation, one.value.as_deref()) {
            (DELETE, _) if is_throttle => bound = bound.or(Some(0)),
            (DELETE, _) => {}
            (SET, Some(value)) if is_throttle => {
                let rate = value.trim().parse().ok().filter(|rate| *rate > 0_u64);
                let rate = rate.ok_or_else(|| {
                    let message = format!("{name} cannot be {value:?}; expected bytes per second");
                    Failure::new(ErrorCode::InvalidConfig, message)
                })?;
                bound = Some(rate);
            }
            _ => {
                let failure = not_dynamic(broker, name);
                let attempt = broker.audit(Action::BrokerConfigure, &broker.id.to_string());
                attempt.unless(validate_only).end(Some(&failure));
                return Err(failure);
            }
        }
    }
    let options = AlterOptions { replaces: replaces && is_default, validate_only };
    default_configs::alter(broker, &defaults, options).await?;
    let now = broker.image().replication_throttle().unwrap_or(0);
    let Some(bound) = bound.filter(|bound| *bound != now && !validate_only) else { return Ok(()) };
    let request = ReassignPartitionsRequest {
        moves: Vec::new(),
        throttle_bytes_per_second: Some(bound),
        validate_only: false,
        timeout_ms: TIMEOUT_MS,
    };
    let serve = |request| Box::pin(begin_moves(broker, request, false));
    audit::cluster::reassign(broker, request, serve).await.map(drop)
}

/// The error for a setting that this resource cannot change, with what to do instead.
fn not_dynamic(broker: &Broker, name: &str) -> Failure {
    let ours = NAMES.iter().find(|row| row.0 == name).map_or(name, |row| row.1);
    let in_ms = name.replace(".hours", ".ms").replace(".minutes", ".ms");
    let cure = if let Ok(setting) = TopicDefaults::find(&in_ms) {
        let name = setting.broker_name();
        format!("set {name} for all brokers, with `--entity-type brokers --entity-default`")
    } else if broker.config.settings().iter().any(|setting| setting.name == ours) {
        format!("set `{ours}` in the configuration, which brokers read at startup")
    } else {
        "Tidemark has no such setting".to_owned()
    };
    let message = format!("{} cannot be changed dynamically in this way: {cure}", quote(name));
    Failure::new(ErrorCode::InvalidConfig, message)
}

/// The error for a setting of a group, a logger or client metrics that cannot be set.
pub(crate) fn fixed(name: &str) -> Failure {
    let message = format!(
        "{} cannot be changed dynamically: it is either unsupported, or follows from the \
         configuration that brokers read at startup",
        quote(name)
    );
    Failure::new(ErrorCode::InvalidConfig, message)
}
