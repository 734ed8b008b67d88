//! `--kafka-setting`: translates the broker settings of Apache Kafka that tests commonly pass.
//!
//! Each setting is applied, reported as ignored, or refused. It is refused if its value is invalid, or if
//! a test could pass without testing what it means to. Ignored values are never shown, because they may
//! be passwords.

use std::collections::BTreeMap;

use tidemark_controller::{TopicDefaults, settings::understood};
use tidemark_local::dev::IgnoredSetting;
use tidemark_protocol::{
    messages::TopicSettings,
    quantity::{parse_bytes, parse_duration_ms},
};
use tidemark_runtime::config::{
    ShareDefaults, Source, TopicValues, Written, find, known,
    settings::{Setting, SettingValues},
    value::{Kind as _, Switch},
};

use super::{DevCluster, FIRST_ID_MAX, kafka_listeners};

/// How a value of Kafka's becomes one of Tidemark's.
#[derive(Clone, Copy)]
enum Conversion {
    Same,
    /// A number of units that have this many milliseconds.
    Time(u64),
    /// A count or a size, which Kafka allows to be larger.
    Limit,
}

use Conversion::{Limit, Same, Time};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;

/// Kafka's name and Tidemark's.
const BROKER: &[(&str, &str, Conversion)] = &[
    ("num.partitions", "default_partitions", Same),
    ("default.replication.factor", "default_replication_factor", Same),
    ("auto.create.topics.enable", "auto_create_topics", Same),
    ("broker.rack", "rack", Same),
    ("broker.session.timeout.ms", "broker_session_timeout", Time(1)),
    ("controller.quorum.election.timeout.ms", "election_timeout", Time(1)),
    ("replica.lag.time.max.ms", "replica_lag_timeout", Time(1)),
    ("leader.imbalance.check.interval.seconds", "leader_balance_interval", Time(1000)),
    ("log.retention.check.interval.ms", "retention_interval", Time(1)),
    ("group.consumer.session.timeout.ms", "group_session_timeout", Time(1)),
    ("group.consumer.heartbeat.interval.ms", "group_heartbeat_interval", Time(1)),
    ("group.min.session.timeout.ms", "group_session_timeout_min", Time(1)),
    ("group.initial.rebalance.delay.ms", "group_initial_rebalance_delay", Time(1)),
    ("group.max.size", "group_members_max", Limit),
    ("offsets.retention.minutes", "group_offset_retention", Time(MINUTE_MS)),
    ("transaction.max.timeout.ms", "transaction_timeout_max", Time(1)),
    ("max.connections", "max_connections", Limit),
    ("connections.max.idle.ms", "idle_timeout", Time(1)),
    ("socket.request.max.bytes", "max_kafka_request_bytes", Limit),
];

/// Topic defaults in larger units: the name, the name in milliseconds, and the unit. In order of precedence.
const IN_OTHER_UNITS: [(&str, &str, u64); 3] = [
    ("log.retention.minutes", "log.retention.ms", MINUTE_MS),
    ("log.retention.hours", "log.retention.ms", HOUR_MS),
    ("log.roll.hours", "log.roll.ms", HOUR_MS),
];

/// Each is the default of the share group's setting with the same name, less `group.`.
const SHARE: [&str; 5] = [
    "group.share.record.lock.duration.ms",
    "group.share.delivery.count.limit",
    "group.share.partition.max.record.locks",
    "group.share.session.timeout.ms",
    "group.share.heartbeat.interval.ms",
];

/// Why the settings that begin with one of these prefixes are ignored.
const REASONS: &[(&[&str], &str)] = &[
    (
        &["offsets.topic.", "transaction.state.log.", "share.coordinator.state.topic."],
        "internal topics have 16 partitions, and a replica on each node, up to 3",
    ),
    (
        &["log.dir", "metadata.log.dir"],
        "the data is in a temporary directory; see `data_dir` in the report",
    ),
    (
        &["process.roles", "controller.quorum.voters", "controller.quorum.bootstrap."],
        "the first one, three or five nodes are controllers",
    ),
    (&["broker.id", "node.id"], "it is not from 0 to 65000, so the nodes have the ids from 1 on"),
    (
        &[
            "controller.listener.names",
            "inter.broker.listener.name",
            "listener.security.protocol.map",
        ],
        "each node has one port for clients, brokers and controllers",
    ),
    (
        &["advertised."],
        "nodes advertise their loopback address; a single one takes --advertised-address",
    ),
    (
        &["log.cleaner.backoff.ms"],
        "compaction runs with retention; set `log.retention.check.interval.ms`",
    ),
    (&["group.consumer.max.size"], "`group.max.size` limits groups of every protocol"),
    (&["group.max.session.timeout.ms"], "the maximum is always 30 minutes"),
    (
        &["group.share.min.", "group.share.max.", "group.consumer.min.", "group.consumer.max."],
        "the bounds of group settings are fixed",
    ),
    (
        &["group.share.enable", "group.coordinator.rebalance.protocols", "unstable."],
        "the classic, consumer, share and streams protocols are always enabled",
    ),
    (&["controlled.shutdown.enable", "log.cleaner.enable"], "it is always enabled"),
    (&["num.network.threads", "num.io.threads"], "use --network-threads and --shard-threads"),
];

/// What became of a setting that is not refused. An error completes the sentence "`name` …".
type Outcome = Result<Effect, String>;

enum Effect {
    Applied,
    Ignored(String),
}

fn overridden(by: &str) -> Effect {
    Effect::Ignored(format!("`{by}` is set too, and takes precedence"))
}

/// Adds the settings to `written` and `cluster`, where those have no value yet.
pub(super) fn translate(
    given: &BTreeMap<String, String>,
    cluster: &mut DevCluster,
    written: &mut Written,
) -> ShareDefaults {
    let own_defaults = written.text("topic_defaults").unwrap_or_default();
    // An error is reported with those of the other settings.
    let own_defaults = TopicValues::parse(own_defaults).ok();
    let mut translation = Translation {
        given,
        cluster,
        written,
        topic_defaults: own_defaults.clone().unwrap_or_default(),
        share_defaults: ShareDefaults::default(),
    };
    for (name, value) in given {
        match translation.apply(name, value) {
            Ok(Effect::Applied) => {}
            Ok(Effect::Ignored(reason)) => {
                let ignored = IgnoredSetting { name: name.clone(), reason };
                translation.cluster.ignored_settings.push(ignored);
            }
            Err(why) => {
                translation.written.refuse(format!("Kafka's setting `{name}` {why}"));
            }
        }
    }
    translation.report_raised_segment_size();
    let Translation { topic_defaults, share_defaults, .. } = translation;
    if own_defaults.is_some_and(|own| own != topic_defaults) {
        written.set(known("topic_defaults"), TopicValues::render(&topic_defaults), Source::Flag);
    }
    share_defaults
}

struct Translation<'a> {
    given: &'a BTreeMap<String, String>,
    cluster: &'a mut DevCluster,
    written: &'a mut Written,
    /// Those of `written`, and those translated so far.
    topic_defaults: TopicSettings,
    share_defaults: ShareDefaults,
}

impl<'a> Translation<'a> {
    fn apply(&mut self, name: &str, value: &str) -> Outcome {
        check_supported(name, value)?;
        if let Some((_, ours, conversion)) = BROKER.iter().find(|row| row.0 == name) {
            return self.broker_setting(known(ours), value, *conversion);
        }
        if let Some((_, in_ms, unit_ms)) = IN_OTHER_UNITS.iter().find(|row| row.0 == name) {
            let units: i64 = value.parse().map_err(|_| not_a_number(value))?;
            let rivals = IN_OTHER_UNITS.iter().filter(|row| row.1 == *in_ms).map(|row| row.0);
            let ms = units.saturating_mul(unit_ms.cast_signed()).max(-1);
            return match self.stronger(name, [*in_ms].into_iter().chain(rivals)) {
                Some(stronger) => Ok(overridden(stronger)),
                None => self.topic_default(in_ms, &ms.to_string()),
            };
        }
        match name {
            "listeners" => self.listeners(value),
            "broker.id" | "node.id" if value.parse().is_ok_and(|id: u32| id <= FIRST_ID_MAX) => {
                match self.stronger(name, ["node.id", "broker.id"].into_iter()) {
                    Some(stronger) => Ok(overridden(stronger)),
                    None => self.broker_setting(known("node_id"), value, Same),
                }
            }
            "port" => {
                let port = value.parse().map_err(|_| format!("must be a port, not `{value}`"))?;
                if self.given.contains_key("listeners") {
                    Ok(overridden("listeners"))
                } else {
                    self.port(port)
                }
            }
            "delete.topic.enable" | "auto.leader.rebalance.enable" if Switch::parse(value)? => {
                Ok(Effect::Applied)
            }
            "delete.topic.enable" => Err("cannot be false; remove it, or start the cluster with \
                --secure and use a user who may not delete topics"
                .to_owned()),
            // The longest interval, which no test outlasts.
            "auto.leader.rebalance.enable" => {
                self.broker_setting(known("leader_balance_interval"), "7d", Same)
            }
            _ if SHARE.contains(&name) => self.share_default(name, value),
            _ if TopicDefaults::settings().any(|it| it.server == name) => {
                self.topic_default(name, value)
            }
            _ => Ok(Effect::Ignored(reason_to_ignore(name))),
        }
    }

    /// A given setting that precedes `name` among those that mean the same.
    fn stronger(&self, name: &str, rivals: impl Iterator<Item = &'a str>) -> Option<&'a str> {
        rivals.take_while(|rival| *rival != name).find(|rival| self.given.contains_key(*rival))
    }

    fn broker_setting(
        &mut self,
        ours: &'static Setting,
        value: &str,
        conversion: Conversion,
    ) -> Outcome {
        let Converted { text, is_clamped } = convert(ours, value, conversion)?;
        let mut problem = None;
        let text_of = |name| if name == ours.name { text.as_str() } else { known(name).default };
        SettingValues::resolve(text_of, |_, why| problem = Some(why));
        problem.map_or(Ok(()), Err)?;
        if self.written.text(ours.name).is_some() {
            return Ok(overridden(ours.name));
        }
        let effect = if is_clamped {
            Effect::Ignored(format!(
                "it is outside the bounds of `{}`, so {text} is used",
                ours.name
            ))
        } else if ours.name == "default_replication_factor"
            && text.parse().is_ok_and(|replicas: u16| replicas > self.cluster.nodes)
        {
            Effect::Ignored(format!("topics get one replica per node, so {}", self.cluster.nodes))
        } else {
            Effect::Applied
        };
        self.written.set(ours, text, Source::Flag);
        Ok(effect)
    }

    fn topic_default(&mut self, name: &str, value: &str) -> Outcome {
        let canonical = TopicDefaults::canonical([(name, value)]);
        let canonical = canonical.map_err(|failure| format!("is invalid: {}", failure.message))?;
        if !TopicDefaults::settings_with_effect().any(|it| it.server == name) {
            return Ok(Effect::Ignored("it has no effect in Tidemark".to_owned()));
        }
        if canonical.keys().any(|ours| self.topic_defaults.contains_key(ours)) {
            return Ok(overridden("topic_defaults"));
        }
        self.topic_defaults.extend(canonical);
        Ok(Effect::Applied)
    }

    /// It depends on the size of batches, so it is known only after all settings.
    fn report_raised_segment_size(&mut self) {
        let name = "log.segment.bytes";
        let in_force = understood(&self.topic_defaults);
        if let (Some(given), Some(used)) = (self.given.get(name), in_force.get("segment_bytes"))
            && given != used
            && self.cluster.ignored_settings.iter().all(|it| it.name != name)
        {
            let reason = format!("a segment has at least 64 KiB and one batch, so {used} is used");
            self.cluster.ignored_settings.push(IgnoredSetting { name: name.to_owned(), reason });
        }
    }

    fn share_default(&mut self, name: &str, value: &str) -> Outcome {
        let setting = tidemark_queue::settings::find(name.trim_start_matches("group."));
        let setting = setting.expect("share groups have all of these settings");
        let value = setting.canonical(value);
        let value = value.map_err(|failure| format!("is invalid: {}", failure.message))?;
        self.share_defaults.0.insert(setting.name.to_owned(), value);
        Ok(Effect::Applied)
    }

    fn listeners(&mut self, list: &str) -> Outcome {
        let all = kafka_listeners::for_clients(list, self.given)?;
        let Some(first) = all.first() else {
            return Ok(Effect::Ignored("it has no listener for clients".to_owned()));
        };
        Ok(match self.port(first.port)? {
            Effect::Applied if all.len() > 1 || !first.is_loopback() => Effect::Ignored(
                "only the port of the first listener for clients is used, on 127.0.0.1".to_owned(),
            ),
            effect => effect,
        })
    }

    fn port(&mut self, port: u16) -> Outcome {
        if port == 0 {
            return Ok(Effect::Applied);
        }
        if self.cluster.has_fixed_port() {
            return Ok(overridden("--ports"));
        }
        if self.written.text("listen").is_some() {
            return Ok(overridden("listen"));
        }
        let nodes = self.cluster.nodes;
        if nodes > 1 {
            return Err(format!(
                "gives {nodes} nodes the same port; use port 0, or list one for each node with --ports"
            ));
        }
        // A list of the wrong length is refused later.
        self.cluster.ports.resize(self.cluster.ports.len().max(1), 0);
        self.cluster.ports[0] = port;
        Ok(Effect::Applied)
    }
}

/// Refuses a setting without which a test would pass although nothing is enforced.
fn check_supported(name: &str, value: &str) -> Result<(), String> {
    let is_authorizer = name == "authorizer.class.name" && !value.is_empty();
    if is_authorizer || kafka_listeners::is_secured(name, value) {
        return Err(
            "asks for security that would not be enforced; remove it, start the cluster with \
            --secure (the fixtures' option `secure`), which enables TLS, SASL and ACLs, and create \
            users with `tidemark user create`"
                .to_owned(),
        );
    }
    if name.ends_with(".policy.class.name") && !value.is_empty() {
        return Err(
            "names a Java class, which Tidemark cannot load; run this test on Kafka".to_owned()
        );
    }
    Ok(())
}

struct Converted {
    text: String,
    /// Whether Tidemark's bounds are narrower than the value needs.
    is_clamped: bool,
}

fn convert(ours: &Setting, value: &str, conversion: Conversion) -> Result<Converted, String> {
    let (scale, unit, parse): (_, _, fn(&str) -> Option<u64>) = match conversion {
        Same => return Ok(Converted { text: value.to_owned(), is_clamped: false }),
        Time(unit_ms) => (unit_ms, "ms", |text| parse_duration_ms(text).ok()),
        Limit => (1, "", parse_bytes),
    };
    // Kafka then never closes an idle connection.
    let is_unlimited = value == "-1" && ours.name == "idle_timeout";
    let wanted = if is_unlimited { Ok(u64::MAX) } else { value.parse::<u64>() };
    let wanted = wanted.map_err(|_| not_a_number(value))?.saturating_mul(scale);
    let bound = |text| parse(text).expect("the bounds of settings are tested");
    // The one setting without bounds takes 0 as unlimited.
    let (low, high) = ours.bounds.map_or((1, u64::MAX), |(low, high)| (bound(low), bound(high)));
    let used = wanted.clamp(low, high);
    Ok(Converted { text: format!("{used}{unit}"), is_clamped: used != wanted })
}

fn not_a_number(value: &str) -> String {
    format!("must be a whole number, not `{value}`")
}

fn reason_to_ignore(name: &str) -> String {
    if let Some(ours) = find(name) {
        return format!("this is Tidemark's name; pass it as --{}", ours.flag_name());
    }
    let reason = REASONS.iter().find(|row| row.0.iter().any(|prefix| name.starts_with(prefix)));
    reason.map_or("Tidemark has no equivalent", |row| row.1).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_in_the_tables_is_applied() {
        let broker = BROKER.iter().map(|row| row.0).filter(|name| !name.ends_with(".enable"));
        for name in broker.chain(IN_OTHER_UNITS.map(|row| row.0)).chain(SHARE) {
            let value = if name == "default.replication.factor" { "2" } else { "5000" };
            let mut cluster =
                DevCluster { nodes: 1, is_secured: false, ports: vec![], ignored_settings: vec![] };
            let mut written = Written::default();
            let given = BTreeMap::from([(name.to_owned(), value.to_owned())]);
            let shares = translate(&given, &mut cluster, &mut written);
            let config = written.into_config().unwrap();
            assert_eq!(config.given().count() + shares.0.len(), 1, "{name}");
        }
    }
}
