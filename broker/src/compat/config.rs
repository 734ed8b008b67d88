//! The released form of the configuration. It converts to and from [`NodeConfig`].

use std::{ffi::OsString, ops::Deref};

use tidemark_protocol::messages::SettingValue;

use crate::config::{
    CommandLine, ConfigError, NamedAddresses, NodeConfig, UsageError, Written,
    settings::SettingValues,
    value::{
        Address, Bytes, ConsoleLevel, Controllers, Count, DirPath, Hosts, Kind, LogFormat,
        LogLevel, Memory, OptionalAddress, OptionalBucket, OptionalDirPath, OptionalText, Origins,
        Roles, Switch, Threads, Time, choices,
    },
};

/// What the console may do. The setting's value `admin` appears as `Write`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConsoleAccess {
    /// As the address of the HTTP port suggests.
    Auto,
    Off,
    Overview,
    Read,
    Write,
}

choices!(
    ConsoleAccess,
    "ACCESS",
    Auto = "auto",
    Off = "off",
    Overview = "overview",
    Read = "read",
    Write = "write"
);

impl From<ConsoleLevel> for ConsoleAccess {
    fn from(level: ConsoleLevel) -> Self {
        match level {
            ConsoleLevel::Auto => Self::Auto,
            ConsoleLevel::Off => Self::Off,
            ConsoleLevel::Overview => Self::Overview,
            ConsoleLevel::Read => Self::Read,
            ConsoleLevel::Write | ConsoleLevel::Admin => Self::Write,
        }
    }
}

/// Declares a released subset of [`SettingValues`]. With `mut`, it can also be copied back.
macro_rules! released_values {
    ($(#[$attribute:meta])+ mut $values:ident; $($name:ident: $kind:ident,)+) => {
        released_values! { $(#[$attribute])+ $values; $($name: $kind,)+ }

        impl $values {
            fn copy_to(&self, all: &mut SettingValues) {
                $(all.$name.clone_from(&self.$name);)+
            }
        }
    };
    ($(#[$attribute:meta])+ $values:ident; $($name:ident: $kind:ident,)+) => {
        $(#[$attribute])+
        #[derive(Clone, Debug, PartialEq)]
        pub struct $values { $(pub $name: <$kind as Kind>::Value,)+ }

        impl $values {
            fn copy_from(all: &SettingValues) -> Self {
                Self { $($name: all.$name.clone().into(),)+ }
            }
        }
    };
}

released_values! {
    /// The values of the original settings, which `docs/operations/settings.md` describes.
    Values;
    node_id: Count, listen: Address, advertised_address: OptionalAddress, http_listen: Address,
    console: ConsoleAccess, data_dir: DirPath, security_dir: OptionalDirPath,
    controllers: Controllers, roles: Roles, rack: OptionalText, broker_session_timeout: Time,
    election_timeout: Time, replica_lag_timeout: Time, leader_balance_interval: Time,
    default_partitions: Count, default_replication_factor: Count, auto_create_topics: Switch,
    group_session_timeout: Time, group_heartbeat_interval: Time, group_members_max: Count,
    group_offset_retention: Time, group_initial_rebalance_delay: Time,
    transaction_timeout_max: Time, network_threads: Threads, shard_threads: Threads,
    cold_read_threads: Count, max_connections: Count, max_frame_bytes: Bytes,
    max_kafka_request_bytes: Bytes, connection_memory_bytes: Bytes, max_connection_requests: Count,
    send_timeout: Time, idle_timeout: Time, shard_queue_requests: Count, flush_interval: Time,
    checkpoint_interval: Time, retention_interval: Time, scrub_interval: Time,
    disk_reserve_bytes: Bytes, log_level: LogLevel, log_format: LogFormat, shutdown_timeout: Time,
}

released_values! {
    /// The values of further settings. [`Config::settings`] lists all settings, as text.
    #[non_exhaustive]
    mut AddedValues;
    memory_bytes: Memory, group_session_timeout_min: Time, tls_names: Hosts,
    sasl_plain_without_tls: Switch, console_hosts: Hosts, anonymous_local_metrics: Switch,
    journal_bytes: Bytes, listeners: NamedAddresses, advertised_listeners: NamedAddresses,
    dead_broker_timeout: Time, bucket_url: OptionalBucket, bucket_lag: Time,
    bucket_keep_deleted: Time, sources_dir: OptionalDirPath, api: Switch, api_hosts: Hosts,
    api_origins: Origins,
}

/// The configuration of an embedded broker. Dereferences to its [`Values`].
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    resolved: NodeConfig,
    values: Values,
    /// Settings that [`Values`] does not have.
    pub added: AddedValues,
    /// Warnings for the operator that do not keep the broker from starting.
    pub warnings: Vec<String>,
}

impl Default for Config {
    /// Every setting at its default.
    fn default() -> Self {
        Self::new(NodeConfig::default())
    }
}

impl Deref for Config {
    type Target = Values;

    fn deref(&self) -> &Values {
        &self.values
    }
}

impl Config {
    fn new(resolved: NodeConfig) -> Self {
        let (values, added) = (Values::copy_from(&resolved), AddedValues::copy_from(&resolved));
        Self { values, added, warnings: resolved.warnings.clone(), resolved }
    }

    /// The configuration to run with, including the caller's changes to the public fields.
    pub(crate) fn to_node_config(&self) -> NodeConfig {
        let mut config = self.resolved.clone();
        self.added.copy_to(&mut config.values);
        config.warnings.clone_from(&self.warnings);
        config
    }

    /// A configuration with these settings, as if given by flags, and defaults for the rest.
    pub fn with(settings: &[(&str, &str)]) -> Result<Self, ConfigError> {
        NodeConfig::with(settings).map(Self::new)
    }

    /// Whether no flag, variable or file has a value for this setting.
    pub fn is_default(&self, name: &str) -> bool {
        self.resolved.is_default(name)
    }

    /// Every setting with its value, default, source and documentation.
    pub fn settings(&self) -> Vec<SettingValue> {
        self.to_node_config().settings()
    }

    /// The configuration as a TOML file that would produce it, with the source of each value.
    pub fn to_toml(&self) -> String {
        self.to_node_config().to_toml()
    }
}

impl Written {
    /// Checks everything. Returns the configuration, or every problem found.
    pub fn resolve(self) -> Result<Config, ConfigError> {
        self.into_config().map(Config::new)
    }
}

/// What the command line asks for.
#[derive(Debug)]
pub struct Invocation {
    /// Print the effective configuration and exit.
    pub check_config: bool,
    /// Stop when standard input ends.
    pub stop_with_stdin: bool,
    pub config: Config,
}

impl Invocation {
    /// Reads flags, environment and file.
    pub fn parse(
        arguments: impl IntoIterator<Item = OsString>,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, UsageError> {
        let CommandLine { check_config, stop_with_stdin, config, dev, address_file, .. } =
            CommandLine::parse(arguments, environment)?;
        // The caller cannot act on them, and would run an ordinary broker instead.
        if dev.is_some() || address_file.is_some() {
            let problem = "an embedded broker does not support --dev or \
                           --advertised-address-file; run the program `tidemarkd` instead";
            return Err(ConfigError { problems: vec![problem.to_owned()] }.into());
        }
        Ok(Self { check_config, stop_with_stdin, config: Config::new(config) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_that_an_embedded_broker_would_ignore_are_refused() {
        for flag in ["--dev", "--advertised-address-file=address"] {
            let error = Invocation::parse(["tidemarkd".into(), flag.into()], []).unwrap_err();
            assert!(error.to_string().contains("embedded broker"), "{error}");
        }
    }

    #[test]
    fn a_console_level_that_the_released_type_lacks_reaches_the_broker() {
        let config = Config::with(&[("console", "admin")]).unwrap();
        assert_eq!(config.console, ConsoleAccess::Write);
        assert_eq!(config.to_node_config().console, ConsoleLevel::Admin);
    }

    #[test]
    fn a_change_to_a_public_field_reaches_the_broker() {
        let mut config = Config::with(&[("node_id", "7"), ("audit_retention", "1s")]).unwrap();
        assert_eq!((config.node_id, config.added.api), (7, true));
        config.added.api = false;
        let node = config.to_node_config();
        assert_eq!((node.node_id, node.api, node.audit_retention.as_secs()), (7, false, 1));
    }
}
