//! The flags of `tidemarkd --dev`, and the settings that it accepts.

mod kafka_listeners;
mod kafka_settings;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use clap::{Arg, ArgAction, ArgMatches};
use tidemark_local::dev::{IgnoredSetting, NODE_FLAG, lifetime::cluster_dir};
use tidemark_runtime::config::{NodeConfig, ShareDefaults, Written, settings::flag_name};

/// The settings that `--dev` chooses itself.
const CHOSEN: [&str; 4] = ["data_dir", "security_dir", "controllers", "roles"];
/// The settings that several nodes cannot share.
const ADDRESSES: [&str; 5] =
    ["listen", "http_listen", "advertised_address", "listeners", "advertised_listeners"];

/// The highest id of the first node. The ids of a temporary cluster have 16 bits.
const FIRST_ID_MAX: u32 = 65_000;

/// The role of a process in a temporary cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Dev {
    Supervisor(DevCluster),
    Node,
}

/// What `--dev` starts, apart from the settings of the nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DevCluster {
    pub(crate) nodes: u16,
    pub(crate) is_secured: bool,
    /// The client port of each node, or 0 for any. Empty if none was given.
    pub(crate) ports: Vec<u16>,
    pub(crate) ignored_settings: Vec<IgnoredSetting>,
}

impl DevCluster {
    /// Adds what `--kafka-setting` means to `written`, which must have all other sources already.
    pub(super) fn read_kafka_settings(
        &mut self,
        matches: &ArgMatches,
        written: &mut Written,
    ) -> ShareDefaults {
        let given = matches.get_many::<(String, String)>("kafka-setting");
        kafka_settings::translate(&given.into_iter().flatten().cloned().collect(), self, written)
    }

    fn has_fixed_port(&self) -> bool {
        self.ports.iter().any(|port| *port != 0)
    }

    fn port_problem(&self, config: &NodeConfig) -> Option<String> {
        let (nodes, count, mut seen) = (self.nodes, self.ports.len(), BTreeSet::new());
        if count != 0 && count != usize::from(nodes) {
            return Some(format!(
                "--ports lists {count}, but --nodes is {nodes}; give each node a port, or 0 for any free one"
            ));
        }
        if let Some(port) = self.ports.iter().find(|port| **port != 0 && !seen.insert(**port)) {
            return Some(format!("--ports has {port} twice; give each node its own port"));
        }
        (self.has_fixed_port() && !config.is_default("listen"))
            .then(|| "--ports and --listen both set the port; remove one of them".to_owned())
    }
}

impl Dev {
    pub(super) fn from_flags(matches: &ArgMatches) -> Option<Self> {
        let cluster = DevCluster {
            nodes: matches.get_one("nodes").copied().unwrap_or(1),
            is_secured: matches.get_flag("secure"),
            ports: matches.get_many("ports").into_iter().flatten().copied().collect(),
            ignored_settings: Vec::new(),
        };
        let supervisor = matches.get_flag("dev").then_some(Self::Supervisor(cluster));
        supervisor.or(matches.get_flag(NODE_FLAG).then_some(Self::Node))
    }

    /// Why this process cannot run with `config`.
    pub(super) fn problems(&self, config: &NodeConfig, has_address_file: bool) -> Vec<String> {
        let given = |names: &'static [&'static str]| {
            names.iter().copied().filter(|it| !config.is_default(it))
        };
        match self {
            Self::Supervisor(cluster) => {
                let nodes = cluster.nodes;
                let chosen = given(&CHOSEN).map(|name| {
                    format!(
                        "--dev chooses `{name}` itself; remove that setting, or run without --dev"
                    )
                });
                let file = has_address_file.then_some("advertised_address_file");
                let shared = given(&ADDRESSES).chain(file).filter(|_| nodes > 1).map(|name| {
                    let flag = flag_name(name);
                    format!("{nodes} nodes cannot share one address; remove --{flag} or --nodes, and set fixed ports with --ports")
                });
                let id = (config.node_id > FIRST_ID_MAX)
                    .then(|| format!("with --dev, `node_id` can be at most {FIRST_ID_MAX}"));
                chosen.chain(id).chain(shared).chain(cluster.port_problem(config)).collect()
            }
            // It would delete the directory.
            Self::Node if cluster_dir(&config.data_dir).is_none() => {
                vec![format!("--{NODE_FLAG} is internal; use --dev")]
            }
            Self::Node => Vec::new(),
        }
    }
}

fn name_and_value(text: &str) -> Result<(String, String), &'static str> {
    let parts = text.split_once('=').filter(|(name, _)| !name.trim().is_empty());
    let (name, value) = parts.ok_or("write it as NAME=VALUE, such as num.partitions=3")?;
    Ok((name.trim().to_owned(), value.trim().to_owned()))
}

pub(super) fn flags() -> [Arg; 6] {
    let flag = |name: &'static str| Arg::new(name).long(name).help_heading("Testing");
    let switch = |name| flag(name).action(ArgAction::SetTrue);
    let others = ["check-config", "recover-quorum", "rejoin", "restore-identity", "new-cluster"];
    [
        switch("dev").conflicts_with_all(others).help(
            "Run a temporary cluster for tests, on free ports and without fsync, and print one \
             line of JSON when it is ready. It is deleted when the parent process exits, or a pipe \
             on standard input closes. Settings in the environment are ignored",
        ),
        flag("nodes")
            .requires("dev")
            .value_name("N")
            .value_parser(clap::value_parser!(u16).range(1..=9))
            .help("Number of nodes of the temporary cluster [default: 1; from 1 to 9]"),
        switch("secure")
            .requires("dev")
            .help("Enable TLS in the temporary cluster, and require clients to authenticate"),
        flag("ports")
            .requires("dev")
            .value_name("PORT,...")
            .value_delimiter(',')
            .value_parser(clap::value_parser!(u16))
            .help("The client port of each node of the temporary cluster, or 0 for any free one"),
        flag("kafka-setting")
            .requires("dev")
            .value_name("NAME=VALUE")
            .action(ArgAction::Append)
            .value_parser(name_and_value)
            .help(
                "A broker setting of the temporary cluster by its name in Apache Kafka, such as \
                 num.partitions=3; may be repeated. Tidemark's own settings take precedence. \
                 Settings that have no effect are listed on standard error",
            ),
        switch(NODE_FLAG).conflicts_with("dev").conflicts_with_all(others).hide(true),
    ]
}
