//! The flags of `tidemarkd --dev`, and the settings that it accepts.

use clap::{Arg, ArgAction, ArgMatches};
use tidemark_local::dev::{NODE_FLAG, lifetime::cluster_dir};

use super::{NodeConfig, settings::flag_name};

/// The settings that `--dev` chooses itself.
const CHOSEN: [&str; 5] = ["node_id", "data_dir", "security_dir", "controllers", "roles"];
/// The settings that several nodes cannot share.
const ADDRESSES: [&str; 5] =
    ["listen", "http_listen", "advertised_address", "listeners", "advertised_listeners"];

/// The role of a process in a temporary cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dev {
    Supervisor { nodes: u16, is_secured: bool },
    Node,
}

impl Dev {
    pub(super) fn from_flags(matches: &ArgMatches) -> Option<Self> {
        let nodes = matches.get_one("nodes").copied().unwrap_or(1);
        let supervisor = Self::Supervisor { nodes, is_secured: matches.get_flag("secure") };
        let supervisor = matches.get_flag("dev").then_some(supervisor);
        supervisor.or(matches.get_flag(NODE_FLAG).then_some(Self::Node))
    }

    /// Why this process cannot run with `config`.
    pub(super) fn problems(self, config: &NodeConfig, has_address_file: bool) -> Vec<String> {
        let given =
            |names: [&'static str; 5]| names.into_iter().filter(|it| !config.is_default(it));
        match self {
            Self::Supervisor { nodes, .. } => {
                let chosen = given(CHOSEN).map(|name| {
                    format!(
                        "--dev chooses `{name}` itself; remove that setting, or run without --dev"
                    )
                });
                let file = has_address_file.then_some("advertised_address_file");
                let shared = given(ADDRESSES).chain(file).filter(|_| nodes > 1).map(|name| {
                    let flag = flag_name(name);
                    format!("{nodes} nodes cannot share one address; remove --{flag} or --nodes")
                });
                chosen.chain(shared).collect()
            }
            // It would delete the directory.
            Self::Node if cluster_dir(&config.data_dir).is_none() => {
                vec![format!("--{NODE_FLAG} is internal; use --dev")]
            }
            Self::Node => Vec::new(),
        }
    }
}

pub(super) fn flags() -> [Arg; 4] {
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
        switch(NODE_FLAG).conflicts_with("dev").conflicts_with_all(others).hide(true),
    ]
}
