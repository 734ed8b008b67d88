//! Every setting of the broker: name, kind, default, bounds and purpose. This is the only such
//! list.
//!
//! `--help`, `--check-config`, `DescribeBroker` and the table in `docs/operations/settings.md` are
//! generated from it or tested against it. Topic settings are not here: they belong to a topic and
//! live in the metadata.

use super::value::{
    Address, Bytes, ConsoleAccess, Controllers, Count, DirPath, Hosts, Kind, LogFormat, LogLevel,
    Memory, OptionalAddress, OptionalDirPath, OptionalText, Roles, Switch, Threads, Time,
};

/// One setting, as text.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// Name in the file. The flag is `--` and the name with hyphens; the environment variable is `TIDEMARK_`
    /// and the name in capitals.
    pub name: &'static str,
    /// The default, as one would write it. Empty: the default is derived, as `doc` explains.
    pub default: &'static str,
    /// Smallest and largest value, as one would write them.
    pub bounds: Option<(&'static str, &'static str)>,
    /// The placeholder for the value in `--help`.
    pub placeholder: &'static str,
    /// What the setting does.
    pub doc: &'static str,
}

impl Setting {
    pub fn environment_name(&self) -> String {
        format!("TIDEMARK_{}", self.name.to_ascii_uppercase())
    }

    pub fn flag_name(&self) -> String {
        flag_name(self.name)
    }

    /// The doc comment as flowing text.
    pub fn doc_text(&self) -> String {
        self.doc.split_whitespace().collect::<Vec<_>>().join(" ")
    }
}

/// The flag of a setting, without the leading hyphens.
pub fn flag_name(name: &str) -> String {
    name.replace('_', "-")
}

/// Declares one struct of values for each group of settings, and [`SETTINGS`] for all of them.
macro_rules! settings {
    ($($(#[$attribute:meta])+ pub struct $values:ident {
        $($(#[doc = $doc:literal])+ $name:ident: $kind:ident = $default:literal $(, $low:literal ..= $high:literal)?;)+
    })+) => {
        /// Every setting, in the order of the documents.
        pub const SETTINGS: &[Setting] = &[$($(Setting {
            name: stringify!($name),
            default: $default,
            bounds: settings!(@bounds $($low, $high)?),
            placeholder: <$kind as Kind>::PLACEHOLDER,
            doc: concat!($($doc,)+),
        },)+)+];

        $(
            $(#[$attribute])+
            #[derive(Clone, Debug, PartialEq)]
            pub struct $values { $($(#[doc = $doc])+ pub $name: <$kind as Kind>::Value,)+ }

            impl $values {
                /// Reads every setting from its text. `text_of` returns what was written, or the
                /// default; `complain` receives every text that is invalid or out of bounds.
                pub(super) fn resolve<'t>(
                    text_of: impl Fn(&'static str) -> &'t str,
                    mut complain: impl FnMut(&'static str, String),
                ) -> Option<Self> {
                    $(let $name = match bounded::<$kind>(text_of(stringify!($name)), settings!(@bounds $($low, $high)?)) {
                        Ok(value) => Some(value),
                        Err(why) => { complain(stringify!($name), why); None }
                    };)+
                    Some(Self { $($name: $name?,)+ })
                }

                /// Every value as text, in the order of [`SETTINGS`].
                pub(super) fn render(&self) -> Vec<String> {
                    vec![$(<$kind as Kind>::render(&self.$name),)+]
                }
            }
        )+
    };
    (@bounds) => { None };
    (@bounds $low:literal, $high:literal) => { Some(($low, $high)) };
}

fn bounded<K: Kind>(text: &str, bounds: Option<(&str, &str)>) -> Result<K::Value, String> {
    let value = K::parse(text)?;
    if let Some((low, high)) = bounds {
        let bound = |text| K::parse(text).expect("bounds are written in this file and tested");
        if value < bound(low) || value > bound(high) {
            return Err(format!("must be between {low} and {high}, not {text}"));
        }
    }
    Ok(value)
}

settings! {
    /// The values of the settings, as the program uses them. The struct is exhaustive and released, so new settings go
    /// into [`AddedValues`].
    pub struct Values {
        /// Number of this node in its cluster. It is written into the data directory at the first start
        /// and cannot change afterwards.
        node_id: Count = "1", "1" ..= "2147483647";
        /// Address on which clients and tools connect, for data and administration.
        listen: Address = "127.0.0.1:9092";
        /// Address that clients are told to connect to, when it differs from `listen` (containers,
        /// NAT). When it is not set, each client is told the address at which it reached this broker.
        advertised_address: OptionalAddress = "";
        /// Address that serves metrics, health checks and the console over HTTP. Without `security_dir` it
        /// has no authentication: keep it off public networks.
        http_listen: Address = "127.0.0.1:9644";
        /// What the console at `http_listen` lets people do who open it in a browser: `off`, `overview`
        /// (topics, groups and brokers, but no records), `read` (records, too) or `write` (also write
        /// records and set offsets of groups). `auto`: `read` where `http_listen` is a loopback address and
        /// `security_dir` is not set, `overview` elsewhere.
        console: ConsoleAccess = "auto";
        /// Directory for all data, used by one process at a time. It is created when missing, but its
        /// parent directory is not, so that a disk that is not mounted is noticed.
        data_dir: DirPath = "./tidemark-data";
        /// Directory with `cluster.pem`, the secret of a cluster: with it connections are encrypted, and nodes know each other.
        /// `tidemark cluster secure DIR` makes it; each node needs the same file. A node that is a cluster of its own makes it
        /// at its first start. Empty: connections are plain, and each client may do everything.
        security_dir: OptionalDirPath = "";
        /// The nodes that decide on the cluster's metadata, with the addresses at which other nodes
        /// reach them: `1@host-1:9092,2@host-2:9092,3@host-3:9092`. Use one, three or five, and the
        /// same list on every node. Empty: this node is a cluster of its own. The list counts when a
        /// cluster starts for the first time; afterwards `tidemark cluster` adds and removes
        /// controllers, and the addresses here are tried beside the registered ones.
        controllers: Controllers = "";
        /// Roles of this node: `broker` stores partitions, `controller` decides on metadata, `both`
        /// does both.
        roles: Roles = "both";
        /// Location of this node, such as a rack or a zone that can fail as a whole. Replicas are
        /// spread over racks.
        rack: OptionalText = "";
        /// A broker that is silent for this long loses its leaderships. When its process ends it loses
        /// them at once, because its connection closes.
        broker_session_timeout: Time = "900ms", "100ms" ..= "10m";
        /// Controllers elect a new active one after this long without a message from it, and at most
        /// after twice as long. A controller that is blocked on its disk stays active for five times as
        /// long.
        election_timeout: Time = "300ms", "50ms" ..= "1m";
        /// A replica that has not caught up with its leader for this long leaves the in-sync set, and
        /// writes no longer wait for it.
        replica_lag_timeout: Time = "10s", "100ms" ..= "1h";
        /// How often leadership returns to the preferred replicas, the first in each partition's list.
        leader_balance_interval: Time = "1m", "1s" ..= "7d";
        /// Number of partitions for topics that are created without one.
        default_partitions: Count = "1", "1" ..= "100000";
        /// Number of replicas for topics that are created without one. Fewer when the cluster has fewer
        /// brokers.
        default_replication_factor: Count = "3", "1" ..= "32";
        /// Whether the broker creates a missing topic when a Kafka client wants to write to it.
        /// Tidemark's own clients create topics explicitly.
        auto_create_topics: Switch = "true";
        /// A group member that sends no heartbeat for this long is removed, and its partitions go to
        /// other members. A member that cannot reach the broker stops consuming after the same time.
        group_session_timeout: Time = "10s", "1s" ..= "30m";
        /// Longest interval between two heartbeats of a group member. Keep it well under
        /// `group_session_timeout`.
        group_heartbeat_interval: Time = "2s", "100ms" ..= "1m";
        /// Most members in one consumer group. Further ones are refused.
        group_members_max: Count = "5000", "1" ..= "100000";
        /// How long the offsets of a group without members are kept, from its last member's departure
        /// or its last commit, whichever is later. `0`: as long as their topic exists, or for a week
        /// once a coordinator has 90,000 groups.
        group_offset_retention: Time = "0";
        /// How long the first members of a group that assigns partitions by itself, as Kafka's clients do
        /// by default, wait for others to join. A group that starts all at once then needs fewer rounds.
        /// Kafka calls it `group.initial.rebalance.delay.ms`.
        group_initial_rebalance_delay: Time = "1s", "0" ..= "5m";
        /// Longest time that a transaction may stay open, whatever its producer asks for. Consumers of
        /// committed records wait for open transactions.
        transaction_timeout_max: Time = "15m", "1s" ..= "7d";
        /// Threads that receive, decode and send.
        network_threads: Threads = "auto", "1" ..= "256";
        /// Threads of the shards, which own the partitions. Four shards share a thread. A shard appends to
        /// its logs, one batch after the other.
        shard_threads: Threads = "auto", "1" ..= "256";
        /// Threads for reads that may have to wait for the disk.
        cold_read_threads: Count = "4", "1" ..= "256";
        /// Most open connections. Further ones are closed at once, except for a small reserve for the
        /// cluster's other nodes.
        max_connections: Count = "10000", "1" ..= "1000000";
        /// Largest request accepted, in one frame. Must exceed the largest `max_batch_bytes` of any
        /// topic.
        max_frame_bytes: Bytes = "40MiB", "64KiB" ..= "64MiB";
        /// Largest request accepted from a Kafka client, which may hold batches for many partitions.
        /// The default is that of Kafka's brokers (`socket.request.max.bytes`).
        max_kafka_request_bytes: Bytes = "100MiB", "64KiB" ..= "256MiB";
        /// Most bytes that requests in progress and unsent responses may hold on one connection. Beyond
        /// it the broker stops reading from that connection until its client catches up.
        connection_memory_bytes: Bytes = "64MiB", "64KiB" ..= "4GiB";
        /// Most requests in progress on one connection. Further ones wait in the socket.
        max_connection_requests: Count = "1024", "1" ..= "65536";
        /// A client that accepts none of the data sent to it for this long is disconnected.
        send_timeout: Time = "30s", "100ms" ..= "1h";
        /// A connection without any traffic for this long is closed.
        idle_timeout: Time = "10m", "1s" ..= "7d";
        /// Most requests that may wait for one shard. Beyond it the broker stops reading from
        /// connections that send more for it.
        shard_queue_requests: Count = "4096", "16" ..= "1048576";
        /// How often logs of topics with `durability=memory` are flushed in the background.
        flush_interval: Time = "1s", "10ms" ..= "1h";
        /// How often the broker records how much of each log is durable. Recovery after a crash reads
        /// only what is newer.
        checkpoint_interval: Time = "5s", "100ms" ..= "1h";
        /// How often the broker applies retention, compacts logs and rolls segments by age.
        retention_interval: Time = "10s", "100ms" ..= "1h";
        /// How often the broker reads all that it stores back from the disk, slowly, to find damage while
        /// other copies exist. `0`: never.
        scrub_interval: Time = "7d", "0" ..= "365d";
        /// Free space below which the broker refuses records with the retriable error `DiskFull`.
        /// Reads, administration and deletions continue, and writes resume by themselves when space
        /// returns.
        disk_reserve_bytes: Bytes = "256MiB", "0" ..= "1024TiB";
        /// Log level; `warn` on a terminal unless it is set. `TIDEMARK_LOG` overrides it with filters
        /// per module: `info,tidemark_storage=debug`.
        log_level: LogLevel = "info";
        /// Format of log lines on standard error: `text` for people, `json` for collectors.
        log_format: LogFormat = "text";
        /// How long connections and tasks may take to end once the broker is told to stop.
        shutdown_timeout: Time = "5s", "100ms" ..= "10m";
    }

    /// The values of the settings that [`Values`] does not have.
    #[non_exhaustive]
    pub struct AddedValues {
        /// Most memory that the broker uses for requests, responses, decompression, format conversion and caches. At the limit
        /// it stops reading large requests until memory is free. `auto`: a quarter of the cgroup's memory limit, or of the
        /// machine's memory; the rest is for the page cache, socket buffers and the state of partitions and groups.
        memory_bytes: Memory = "auto", "32MiB" ..= "1024TiB";
        /// Shortest session timeout that a Kafka consumer may ask for with `session.timeout.ms`. Kafka calls it
        /// `group.min.session.timeout.ms`.
        group_session_timeout_min: Time = "6s", "1ms" ..= "30m";
        /// Further DNS names and IP addresses for the certificate that the broker issues for itself, such as the address of a
        /// load balancer, separated by commas.
        tls_names: Hosts = "";
        /// Whether SASL/PLAIN and SASL/OAUTHBEARER are accepted without TLS from other machines. Passwords and tokens then cross
        /// the network in clear text, so enable it only behind a proxy that terminates TLS.
        sasl_plain_without_tls: Switch = "false";
        /// Further host names under which browsers may open the console without a login, separated by commas. Unknown names are
        /// refused to prevent DNS rebinding.
        console_hosts: Hosts = "";
        /// Whether `/metrics` is served without a login to direct requests from `127.0.0.1` and `::1` while ACLs are
        /// enforced.
        anonymous_local_metrics: Switch = "true";
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_default_and_bound_reads_and_there_are_few() {
        let defaults = |name| SETTINGS.iter().find(|setting| setting.name == name).unwrap().default;
        let values = Values::resolve(defaults, |name, why| panic!("{name} {why}")).unwrap();
        let added = AddedValues::resolve(defaults, |name, why| panic!("{name} {why}")).unwrap();
        assert_eq!(values.render().len() + added.render().len(), SETTINGS.len());
        assert!(SETTINGS.len() < 50, "{} settings: delete one before adding one", SETTINGS.len());
    }

    #[test]
    fn every_setting_is_documented_in_sentences() {
        for setting in SETTINGS {
            assert!(setting.doc_text().ends_with(['.', '`']), "{}: {}", setting.name, setting.doc);
        }
    }
}
