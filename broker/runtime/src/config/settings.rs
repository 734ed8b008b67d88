//! Every setting of the broker: name, kind, default, bounds and purpose. This is the only such
//! list.
//!
//! `--help`, `--check-config`, `DescribeBroker` and the table in `docs/operations/settings.md` are
//! generated from it or tested against it. Topic settings are not here: they belong to a topic and
//! live in the metadata.

use super::bucket::{AutoSwitch, OptionalFilePath};
use super::listeners::NamedAddresses;
use super::topic_defaults::TopicValues;
use super::value::{
    Address, Bytes, ConsoleLevel, Controllers, Count, DerivedBytes, DirPath, Hosts, Kind, Level,
    LogFormat, LogLevel, Memory, OnePer, OptionalAddress, OptionalBucket, OptionalDirPath,
    OptionalText, Origins, Roles, SecurityTransition, Switch, Time,
};

/// One setting, as text.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// Name in the file. The flag is `--` and the name with hyphens; the environment variable is `TIDEMARK_`
    /// and the name in capitals.
    pub name: &'static str,
    /// The default, as one would write it. Empty: unset, with the effect that `doc` describes.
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

/// Declares [`SETTINGS`] and [`SettingValues`] from one list.
macro_rules! settings {
    ($($(#[doc = $doc:literal])+ $name:ident: $kind:ty = $default:literal $(, $low:literal ..= $high:literal)?;)+) => {
        /// Every setting, in the order of the documents.
        pub const SETTINGS: &[Setting] = &[$(Setting {
            name: stringify!($name),
            default: $default,
            bounds: settings!(@bounds $($low, $high)?),
            placeholder: <$kind as Kind>::PLACEHOLDER,
            doc: concat!($($doc,)+),
        },)+];

        /// The values of all settings, as the program uses them.
        #[derive(Clone, Debug, PartialEq)]
        pub struct SettingValues { $($(#[doc = $doc])+ pub $name: <$kind as Kind>::Value,)+ }

        impl SettingValues {
            /// Reads every setting from its text. `text_of` returns what was written, or the
            /// default; `complain` receives every text that is invalid or out of bounds.
            pub fn resolve<'t>(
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
    /// Unique ID of this node in the cluster. It is written to the data directory on first
    /// start and cannot be changed. With `--dev`, it is the ID of the first node, and only then can it be 0.
    node_id: Count = "1", "0" ..= "2147483647";
    /// Address to listen on for clients, admin tools and other nodes.
    listen: Address = "127.0.0.1:9092";
    /// Address advertised to clients, if it differs from `listen` (containers, NAT). If unset,
    /// it is this node's address in `controllers`, or else `listen`; a single node gives each
    /// client the address that it connected to.
    advertised_address: OptionalAddress = "";
    /// Address that serves metrics, health checks and the console over HTTP. Without `security_dir` it
    /// has no authentication: keep it off public networks.
    http_listen: Address = "127.0.0.1:9644";
    /// Access level of the web console at `http_listen`: `off`, `overview` (topics, groups and
    /// brokers, but no records), `read` (also records), `write` (also produce records and
    /// reset group offsets) or `admin` (also create, change and delete topics). `auto` means `read`
    /// if `http_listen` is a loopback address and `security_dir` is unset, otherwise `overview`.
    console: ConsoleLevel = "auto";
    /// Directory for all data, locked by one process at a time. It is created if missing, but
    /// its parent is not, so that an unmounted disk causes an error.
    data_dir: DirPath = "./tidemark-data";
    /// Directory that contains `cluster.pem`, the cluster's CA key and certificate. Enables TLS
    /// for clients and mTLS between nodes, which SASL authentication and ACLs rely on. Create
    /// the file with `tidemark cluster secure DIR` and copy it to every node; a single-node
    /// cluster creates it on first start. If unset, connections are not encrypted and any
    /// client can act as a node.
    security_dir: OptionalDirPath = "";
    /// What a node with `security_dir` does in a cluster that does not enforce ACLs yet. `enforce`
    /// denies whatever no ACL allows. `open` lets every client do anything until `tidemark cluster
    /// enforce-access`. `auto` enforces ACLs if the cluster has no topics, and otherwise demands a choice.
    security_transition: SecurityTransition = "auto";
    /// The controller quorum, with the addresses that other nodes use to reach it:
    /// `1@host-1:9092,2@host-2:9092,3@host-3:9092`. Use one, three or five controllers, and the
    /// same list on every node. If unset, this node is a single-node cluster. A listed node that
    /// starts on an empty disk joins the quorum by itself; `tidemark cluster remove-controller`
    /// takes one out. These addresses are tried in addition to the registered ones.
    controllers: Controllers = "";
    /// Roles of this node: `broker` stores partitions, `controller` manages metadata, `both`
    /// does both.
    roles: Roles = "both";
    /// Failure domain of this node, such as a rack or availability zone. Replicas are spread
    /// across racks.
    rack: OptionalText = "";
    /// A broker that sends no heartbeat for this long is fenced and loses its partition
    /// leadership. If its process exits, that happens immediately, because its connection
    /// closes.
    broker_session_timeout: Time = "900ms", "100ms" ..= "10m";
    /// Controllers start an election after one to two times this long without a message from
    /// the active controller. An active controller that is blocked on disk I/O keeps its role
    /// for five times this long. The timeout grows up to eightfold while elections keep failing.
    election_timeout: Time = "300ms", "50ms" ..= "1m";
    /// A replica that has not caught up with its leader for this long is removed from the ISR,
    /// and writes no longer wait for it.
    replica_lag_timeout: Time = "10s", "100ms" ..= "1h";
    /// Interval between automatic preferred leader elections, which rebalance leadership to the
    /// first replica of each partition.
    leader_balance_interval: Time = "1m", "1s" ..= "7d";
    /// Default partition count of new topics.
    default_partitions: Count = "1", "1" ..= "100000";
    /// Default replication factor of new topics, capped at the number of brokers. In a new cluster with
    /// fewer brokers than this and than `controllers`, a topic waits up to 20 s for them.
    default_replication_factor: Count = "3", "1" ..= "32";
    /// Whether a missing topic is created when a Kafka client tries to produce to it. Native
    /// clients always create topics explicitly.
    auto_create_topics: Switch = "true";
    /// A group member that sends no heartbeat for this long is removed, which triggers a
    /// rebalance. A member that cannot reach the broker stops consuming after the same time.
    group_session_timeout: Time = "10s", "1s" ..= "30m";
    /// Maximum interval between a group member's heartbeats. Keep it well below
    /// `group_session_timeout`.
    group_heartbeat_interval: Time = "2s", "100ms" ..= "1m";
    /// Maximum number of members in a consumer group. Additional members are rejected.
    group_members_max: Count = "5000", "1" ..= "100000";
    /// How long an empty group's offsets are retained after its last member leaves or its last
    /// commit, whichever is later. `0` retains them as long as their topic exists.
    group_offset_retention: Time = "0";
    /// How long the first rebalance of a classic-protocol group (the default for Kafka clients)
    /// waits for more members to join. This saves rebalances when many consumers start
    /// together. Kafka calls it `group.initial.rebalance.delay.ms`. It is also the default for
    /// Streams groups.
    group_initial_rebalance_delay: Time = "1s", "0" ..= "5m";
    /// Maximum time that a transaction can stay open, regardless of the timeout that its
    /// producer requests. Open transactions block `read_committed` consumers.
    transaction_timeout_max: Time = "15m", "1s" ..= "7d";
    /// Number of threads that receive, decode and send.
    network_threads: OnePer<1> = "auto", "1" ..= "256";
    /// Number of threads for the shards, which own the partitions and append to their logs.
    /// Each thread serves four shards. `auto` is one for every two cores, up to 8.
    shard_threads: OnePer<2> = "auto", "1" ..= "256";
    /// Number of connections over which this broker copies from each leader. More help if one
    /// connection or one core limits replication. `auto` is one for every four cores, up to 4.
    replication_connections: OnePer<4> = "auto", "1" ..= "16";
    /// Number of threads for reads that may miss the page cache.
    cold_read_threads: Count = "4", "1" ..= "256";
    /// Maximum number of open connections. Additional connections are closed immediately,
    /// except for a small reserve for other nodes. A low limit on open files lowers it.
    max_connections: Count = "10000", "1" ..= "1000000";
    /// Largest request frame accepted. Must exceed the largest `max_batch_bytes` of any topic.
    max_frame_bytes: Bytes = "40MiB", "64KiB" ..= "64MiB";
    /// Largest request accepted from a Kafka client; one request can hold batches for many
    /// partitions. The default matches Kafka's `socket.request.max.bytes`.
    max_kafka_request_bytes: Bytes = "100MiB", "64KiB" ..= "256MiB";
    /// Maximum bytes of in-flight requests and unsent responses per connection. At the limit
    /// the broker applies backpressure: it stops reading from the connection until the client
    /// catches up.
    connection_memory_bytes: Bytes = "64MiB", "64KiB" ..= "4GiB";
    /// Maximum number of in-flight requests per connection. Additional requests wait in the
    /// socket buffer.
    max_connection_requests: Count = "1024", "1" ..= "65536";
    /// A client that reads none of its pending data for this long is disconnected if others need its
    /// memory. Otherwise it has until `idle_timeout`.
    send_timeout: Time = "30s", "100ms" ..= "1h";
    /// A connection without any traffic for this long is closed.
    idle_timeout: Time = "10m", "1s" ..= "7d";
    /// Maximum number of requests queued for one shard. At the limit the broker applies
    /// backpressure: it stops reading from connections that send more to that shard.
    shard_queue_requests: Count = "4096", "16" ..= "1048576";
    /// Interval between background fsyncs for topics with `durability=memory`. Other topics
    /// fsync before they acknowledge a write with `acks=all`.
    flush_interval: Time = "1s", "10ms" ..= "1h";
    /// Interval between checkpoints, which record how much of each log is durable. Crash
    /// recovery scans only data after the last checkpoint.
    checkpoint_interval: Time = "5s", "100ms" ..= "1h";
    /// How often the broker applies retention, compacts logs and rolls segments by age.
    retention_interval: Time = "10s", "100ms" ..= "1h";
    /// How often the broker rereads all stored data at a low rate, to detect corruption while
    /// other replicas are still intact. Leaders also read their backups this often. `0` disables
    /// both.
    scrub_interval: Time = "7d", "0" ..= "365d";
    /// Free space below which the broker rejects writes with the retriable error `DiskFull`.
    /// Reads, admin requests and deletions continue, and writes resume automatically when space
    /// is freed.
    disk_reserve_bytes: Bytes = "256MiB", "0" ..= "1024TiB";
    /// Log level; defaults to `warn` on a terminal. `TIDEMARK_LOG` overrides it with per-module
    /// filters: `info,tidemark_storage=debug`.
    log_level: LogLevel = "info";
    /// Format of the log on standard error: `text` or `json`.
    log_format: LogFormat = "text";
    /// How long a graceful shutdown waits to hand over leadership, and then for connections and tasks
    /// to finish. Followers get half of it to catch up.
    shutdown_timeout: Time = "5s", "100ms" ..= "10m";
    /// Memory budget for requests, responses, decompression, format conversion and caches. At
    /// the limit the broker applies backpressure: it stops reading large requests until memory
    /// is free. `auto`: a quarter of the cgroup's memory limit, or of the machine's memory; the
    /// rest is for the page cache, socket buffers and `state_memory_bytes`.
    memory_bytes: Memory = "auto", "32MiB" ..= "1024TiB";
    /// Memory limit for producer state, groups and their offsets, transactional IDs and segment
    /// indexes, in addition to `memory_bytes`. At the limit the broker refuses new producers,
    /// groups and offsets. Use the same value on all brokers. `auto`: as much as `memory_bytes`.
    state_memory_bytes: DerivedBytes = "auto";
    /// When memory is short, the state of a producer that has written nothing for this long can
    /// be evicted. A later retry is then appended again, so keep it above the producers'
    /// `delivery.timeout.ms`.
    producer_idle_timeout: Time = "10m", "1s" ..= "1d";
    /// Minimum session timeout that a Kafka consumer can request with `session.timeout.ms`.
    /// Kafka calls it `group.min.session.timeout.ms`.
    group_session_timeout_min: Time = "6s", "1ms" ..= "30m";
    /// Additional DNS names and IP addresses (SANs) for the certificate that the broker issues
    /// for itself, such as the address of a load balancer, separated by commas.
    tls_names: Hosts = "";
    /// Whether SASL/PLAIN and SASL/OAUTHBEARER are accepted without TLS from other machines. Passwords and tokens then cross
    /// the network in clear text, so enable it only behind a proxy that terminates TLS.
    sasl_plain_without_tls: Switch = "false";
    /// Whether a CA in `client-ca.crt` also vouches for client certificates of X.509 version 1, and for those that
    /// are marked as a CA, as in Kafka. Such a certificate does not say that it is meant for a client.
    legacy_client_certificates: Switch = "false";
    /// Additional host names at which the console can be opened without authentication,
    /// separated by commas. Other names are rejected to prevent DNS rebinding.
    console_hosts: Hosts = "";
    /// Whether `/metrics` is served without authentication to direct requests from `127.0.0.1`
    /// and `::1` while ACLs are enforced. Without `security_dir` nobody can log in, so it then
    /// applies to all requests.
    anonymous_local_metrics: Switch = "false";
    /// Maximum size of the write-ahead journal, which makes small writes to all partitions
    /// durable with one fsync (group commit). It grows on demand, to at most 1/16 of the file
    /// system. A larger journal needs fewer segment fsyncs and takes longer to replay after a
    /// crash. `0` disables it: each partition is then fsynced separately.
    journal_bytes: Bytes = "512MiB", "0" ..= "2GiB";
    /// Further addresses to listen on, each with a name: `outside=0.0.0.0:9093`. A client is
    /// told the brokers' addresses for the listener that it came through, so use the same names
    /// on all brokers. Followers connect to the listener named `replication`, if there is one.
    listeners: NamedAddresses = "";
    /// Addresses advertised for the `listeners`: `outside=broker-1.example.com:9093`. By default
    /// a listener advertises the address that it listens on, with this node's host name in
    /// place of a wildcard.
    advertised_listeners: NamedAddresses = "";
    /// After a broker has been down for this long, the active controller moves its replicas to
    /// other brokers. `0s` disables this. Choose it well above the time that a restart or a
    /// reboot takes, and use the same value on all controllers.
    dead_broker_timeout: Time = "0s", "0s" ..= "30d";
    /// A disk, a commit or a connection between brokers that makes no progress for this long has
    /// stalled. Health reports that, and other brokers take over if they can do better. Use the
    /// same value on all nodes.
    stall_timeout: Time = "5s", "1s" ..= "1h";
    /// The highest feature level at which a new cluster starts: `latest`, or 5 to keep a
    /// rollback to 0.5.0 possible for seven days. A lower value is ignored. Use the same value on all
    /// controllers. It has no effect on an existing cluster.
    initial_feature_level: Level = "latest";
    /// Cluster-wide defaults of topic settings: `retention_ms=3d,max_batch_bytes=16MiB`. A value takes
    /// effect once all brokers have started with it, also for existing topics that do not set it
    /// themselves. `tidemark cluster defaults` shows and overrides the values.
    topic_defaults: TopicValues = "";
    /// Object storage to which all topics, group offsets and metadata are copied continuously:
    /// `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX`, `az://CONTAINER/PREFIX` or `file:///DIRECTORY`.
    /// Use the same value on all nodes, controllers included. Credentials come from the cloud's
    /// usual environment variables, or from the identity of the machine or pod.
    bucket_url: OptionalBucket = "";
    /// The recovery point objective: records reach the bucket within this time. Each partition
    /// that is written to costs at least two write requests in this time.
    bucket_lag: Time = "5m", "100ms" ..= "1d";
    /// How long deleted records and topics stay in the bucket, and can be restored.
    bucket_keep_deleted: Time = "7d", "0" ..= "3650d";
    /// A file with at least 32 random characters, the same on all nodes. Users' credentials are
    /// encrypted with it and backed up, and a restore needs it for them. If unset, no credential is
    /// written to the bucket.
    bucket_key_file: OptionalFilePath = "";
    /// Whether a nearly full disk drops records that the bucket has, also of topics that do not set
    /// `remote.storage.enable`. The bucket then has their only copy. `auto`: only in a cluster that
    /// started below feature level 4.
    bucket_offload_when_full: AutoSwitch = "auto";
    /// A directory with a file `NAME.properties` or `NAME.toml` for each cluster that mirrors may copy
    /// from, with its addresses and credentials. Every broker needs the same files, and reads them at
    /// each connection.
    sources_dir: OptionalDirPath = "";
    /// Whether the data port also serves the schema registry and the HTTP and gRPC API.
    api: Switch = "true";
    /// Additional host names at which they can be used without authentication, such as that of a
    /// load balancer, separated by commas. Other names are rejected to prevent DNS rebinding.
    api_hosts: Hosts = "";
    /// The origins of web pages that may use them, such as `https://shop.example.com`, separated
    /// by commas. Requests from all other pages are rejected.
    api_origins: Origins = "";
    /// How long the audit topic keeps events. Use the same value on all nodes. With `0s`, this
    /// node writes its audit events only to its log.
    audit_retention: Time = "90d", "0s" ..= "3650d";
    /// The size above which the audit topic deletes its oldest events. Use the same value on all
    /// nodes.
    audit_retention_bytes: Bytes = "1GiB", "1MiB" ..= "1024GiB";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_default_and_bound_reads_and_there_are_few() {
        let defaults = |name| SETTINGS.iter().find(|setting| setting.name == name).unwrap().default;
        let values = SettingValues::resolve(defaults, |name, why| panic!("{name} {why}")).unwrap();
        assert_eq!(values.render().len(), SETTINGS.len());
        assert!(SETTINGS.len() <= 71, "{} settings: delete one before adding one", SETTINGS.len());
    }

    #[test]
    fn every_setting_is_documented_in_sentences() {
        for setting in SETTINGS {
            assert!(setting.doc_text().ends_with(['.', '`']), "{}: {}", setting.name, setting.doc);
        }
    }
}
