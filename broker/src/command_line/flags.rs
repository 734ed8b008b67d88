//! The command line of `tidemarkd`, built from the list of settings so that flags and help cannot drift from it.

use std::{ffi::OsString, io, path::PathBuf};

use clap::{Arg, ArgAction, ArgMatches, Command, parser::ValueSource};
use tidemark_runtime::config::{
    ConfigError, ENVIRONMENT_ADDRESS_FILE, ENVIRONMENT_CONFIG, NodeConfig, ShareDefaults, Source,
    Written,
    settings::{SETTINGS, Setting},
};

use super::dev::{self, Dev};

const AFTER_HELP: &str = "\
Every setting can also be given in a TOML file (`listen = \"0.0.0.0:9092\"`) or in the environment
(TIDEMARK_LISTEN). Flags override the environment, which overrides the file.

SIGTERM starts a graceful shutdown, which transfers leadership to other brokers. For a rolling
upgrade, restart one node at a time and run `tidemark cluster health --wait 10m` in between.

Use `tidemark` to manage topics, SASL users and ACLs, to reassign partitions, and to decommission
brokers: see `tidemark --help`.";

/// What the command line asks for.
#[derive(Debug)]
pub(crate) struct CommandLine {
    /// Print the effective configuration and exit.
    pub(crate) check_config: bool,
    /// Stop when standard input ends.
    pub(crate) stop_with_stdin: bool,
    /// Run this instead of starting the broker.
    pub(crate) repair: Option<Repair>,
    pub(crate) dev: Option<Dev>,
    /// Wait for the advertised address in this file.
    pub(crate) address_file: Option<PathBuf>,
    pub(crate) config: NodeConfig,
}

/// A command for the data directory of a stopped node.
#[derive(Clone, Debug)]
pub(crate) enum Repair {
    RecoverQuorum { is_confirmed: bool },
    Rejoin,
    RestoreIdentity { cluster_id: Option<String> },
    NewCluster { name: String },
}

/// Why the broker does not run.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UsageError {
    /// An unknown flag, or `--help` and `--version`, which end the same way. Prints itself.
    #[error(transparent)]
    Flags(#[from] clap::Error),
    #[error("cannot read the configuration file {}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Config(#[from] ConfigError),
}

impl CommandLine {
    /// Reads flags, environment and file. `command` is [`command`], which the caller may have adjusted.
    pub(crate) fn parse(
        command: Command,
        arguments: impl IntoIterator<Item = OsString>,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, UsageError> {
        let matches = command.try_get_matches_from(arguments)?;
        let mut dev = Dev::from_flags(&matches);
        // The environment may name the bucket or the controllers of a real cluster.
        let is_isolated = matches!(dev, Some(Dev::Supervisor(_)));
        let mut environment: Vec<_> = environment.into_iter().filter(|_| !is_isolated).collect();
        let is_temporary = dev == Some(Dev::Node);
        let mut share_defaults = ShareDefaults::default();
        if is_temporary {
            share_defaults = ShareDefaults::take_from(&mut environment);
        }
        let path = |flag, variable| {
            let is_path = |(name, path): &&(String, String)| name == variable && !path.is_empty();
            let variable = environment.iter().find(is_path).map(|(_, path)| PathBuf::from(path));
            matches.get_one::<PathBuf>(flag).cloned().or(variable)
        };
        let address_file = path("advertised-address-file", ENVIRONMENT_ADDRESS_FILE);

        let mut written = Written::default();
        if let Some(path) = path("config", ENVIRONMENT_CONFIG) {
            match tidemark_text::read(&path) {
                Ok(content) => written.read_file(&path, &content),
                Err(source) => return Err(UsageError::File { path, source }),
            }
        }
        written.read_environment(environment);
        read_flags(&mut written, &matches);
        if let Some(Dev::Supervisor(cluster)) = &mut dev {
            share_defaults = cluster.read_kafka_settings(&matches, &mut written);
        }
        let mut config = written.into_config()?;
        config.is_temporary = is_temporary;
        config.share_defaults = share_defaults;
        let problems = match &dev {
            Some(dev) => dev.problems(&config, address_file.is_some()),
            None => Vec::from_iter(node_zero_problem(&config)),
        };
        if !problems.is_empty() {
            return Err(ConfigError { problems }.into());
        }
        let recovery = Repair::RecoverQuorum { is_confirmed: matches.get_flag("yes") };
        let repair = matches.get_flag("recover-quorum").then_some(recovery);
        let repair = repair.or(matches.get_flag("rejoin").then_some(Repair::Rejoin));
        let text = |name| matches.get_one::<String>(name).cloned();
        let restore = Repair::RestoreIdentity { cluster_id: text("restore-identity") };
        let repair = repair.or(matches.contains_id("restore-identity").then_some(restore));
        let repair = repair.or(text("new-cluster").map(|name| Repair::NewCluster { name }));
        Ok(Self {
            check_config: matches.get_flag("check-config"),
            stop_with_stdin: matches.get_flag("stop-with-stdin"),
            repair,
            dev,
            address_file,
            config,
        })
    }
}

/// Tests that were written for Kafka expect a broker 0. A lasting cluster with one could not be rolled back.
fn node_zero_problem(config: &NodeConfig) -> Option<String> {
    (config.node_id == 0 || config.controllers.contains_key(&0)).then(|| {
        "only --dev can have a node 0; number the nodes from 1 in `node_id` and `controllers`"
            .to_owned()
    })
}

fn read_flags(written: &mut Written, matches: &ArgMatches) {
    for setting in SETTINGS {
        if matches.value_source(setting.name) == Some(ValueSource::CommandLine)
            && let Some(text) = matches.get_one::<String>(setting.name)
        {
            written.set(setting, text.clone(), Source::Flag);
        }
    }
}

/// Every flag with its help, from which manual pages are made, too.
pub fn command() -> Command {
    Command::new("tidemarkd")
        .version(tidemark_protocol::release::VERSION)
        .about(
            "The Tidemark broker. Without arguments it listens on 127.0.0.1:9092 and stores data \
             in ./tidemark-data.",
        )
        .after_help(AFTER_HELP)
        .arg(
            Arg::new("config")
                .long("config")
                .value_name("FILE")
                .value_parser(clap::value_parser!(PathBuf))
                .help("Read settings from this TOML file [env: TIDEMARK_CONFIG]"),
        )
        .arg(Arg::new("check-config").long("check-config").action(ArgAction::SetTrue).help(
            "Validate the configuration, print each effective setting with its source, \
                     and exit with 0 if valid or 2 if not",
        ))
        .arg(Arg::new("stop-with-stdin").long("stop-with-stdin").action(ArgAction::SetTrue).help(
            "Shut down gracefully when standard input closes, so that the broker does \
                     not outlive its parent process",
        ))
        .arg(
            Arg::new("advertised-address-file")
                .long("advertised-address-file")
                .value_name("FILE")
                .value_parser(clap::value_parser!(PathBuf))
                .help(
                    "Wait until this file has a line with HOST:PORT, and use it in place of \
                     `advertised_address`. For a container whose mapped port is known only after \
                     it has started [env: TIDEMARK_ADVERTISED_ADDRESS_FILE]",
                ),
        )
        .args(dev::flags())
        .args(repair_flags())
        .args(SETTINGS.iter().map(flag))
        .next_line_help(true)
}

fn repair_flags() -> [Arg; 5] {
    let switch = |name: &'static str| {
        Arg::new(name).long(name).action(ArgAction::SetTrue).help_heading("Disaster recovery")
    };
    let option = |name: &'static str| {
        let others = ["recover-quorum", "rejoin", "check-config"];
        Arg::new(name).long(name).conflicts_with_all(others).help_heading("Disaster recovery")
    };
    [
        switch("recover-quorum").conflicts_with_all(["rejoin", "check-config"]).help(
            "After a majority of the controllers is permanently lost: make this stopped node the \
             only voter of a new quorum, and exit. Shows what may be lost, and asks for confirmation",
        ),
        switch("yes").requires("recover-quorum").help("Do not ask for confirmation"),
        switch("rejoin").conflicts_with("check-config").help(
            "Discard the metadata of this stopped controller, and exit. It then starts again after a \
             recovered quorum has fenced it, or with an older release after its vote was replaced",
        ),
        option("restore-identity").value_name("CLUSTER_ID").num_args(0..=1).help(
            "Rewrite the unreadable file `format` of this stopped node, and exit. Without \
             CLUSTER_ID, it asks the other controllers for it",
        ),
        option("new-cluster").value_name("NAME").conflicts_with("restore-identity").help(
            "Make this copy of a data directory part of a separate cluster, and exit. Run it on \
             every copy, with the same NAME and the new `controllers`",
        ),
    ]
}

fn flag(setting: &'static Setting) -> Arg {
    let mut facts = Vec::new();
    if !setting.default.is_empty() {
        facts.push(format!("default: {}", setting.default));
    }
    if let Some((low, high)) = setting.bounds {
        facts.push(format!("from {low} to {high}"));
    }
    facts.push(format!("env: {}", setting.environment_name()));
    Arg::new(setting.name)
        .long(setting.flag_name())
        .value_name(setting.placeholder)
        .help_heading("Settings")
        .allow_hyphen_values(true)
        .help(format!("{} [{}]", setting.doc_text(), facts.join("; ")))
}
