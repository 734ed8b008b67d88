//! The argument tree: global flags and subcommands.

use std::{error::Error as _, ffi::OsString, num::ParseIntError, path::PathBuf, time::Duration};

use clap::{
    Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand, error::ContextKind,
};
use clap_complete::Shell;
use serde::Serialize;
use tidemark_protocol::{
    frame::{VERSION_MAX, VERSION_MIN},
    release,
};
use tokio::runtime::Builder;

use crate::{
    commands::{
        Running, apply, audit, bench, broker, bucket, cluster, consume, group, mirror, partition,
        produce, profile, quota, schema, topic, txn, up, user,
    },
    complete,
    exit::{CliError, EXIT_CODES_HELP, Exit},
    foreign,
    format::{
        output::{self, Color, Format, Output, Page, Report},
        quantity,
    },
    plugin,
    session::Session,
    target::{self, Environment, FlagNames, Flags, IdentityFiles},
};

const EXAMPLES: &str = "\
Examples:
  tidemark topic create orders --partitions 3
  seq 1000 | tidemark produce orders
  tidemark consume orders --offset -10 -e -f '%p/%o %v\\n'
  tidemark topic describe orders
  tidemark bench e2e --records 100k";

/// Index from the terms that Kafka operators search for to the commands.
const TASKS: &str = "\
Where to find:
  ACLs                         tidemark user describe, tidemark user grant
  enforce ACLs                 tidemark cluster enforce-access
  GitOps, a cluster as code    tidemark cluster export, tidemark apply
  SASL users                   tidemark user create, tidemark user password --keep-old
  TLS and mTLS                 tidemark cluster secure, tidemark user grant --certificate
  backup and restore           tidemark bucket status, tidemark cluster restore, tidemark topic restore
  migrate from Kafka, standby  tidemark mirror check, tidemark mirror start, tidemark mirror promote
  schema registry              tidemark schema register, tidemark schema import, tidemark consume --decode
  tiered storage               tidemark topic alter --set remote.storage.enable=true
  broker-wide topic defaults   tidemark cluster defaults
  ISR, under-replication       tidemark partition list, tidemark partition describe
  fsync before acknowledging   tidemark topic alter --set durability=disk
  reassign partitions          tidemark partition move
  rebalance replicas           tidemark partition balance, tidemark cluster balancer
  leaders by rack or zone      tidemark topic alter --set leader_racks=RACK
  preferred leader election    tidemark partition elect
  decommission a broker        tidemark broker drain, tidemark broker remove
  consumer lag, rebalances     tidemark group lag, tidemark group describe
  reset offsets                tidemark group seek
  throttling, backpressure     tidemark quota set; for the broker's limits see tidemarkd --help
  rolling upgrade              tidemark cluster health --wait 10m, tidemark cluster info";

const PLUGINS: &str = "\
Plugins: `tidemark foo` runs the program `tidemark-foo` from your PATH, and passes the chosen cluster in
the variables above.";

const CLUSTERS: &str = "\
Choosing a cluster: flags override these variables, and the variables must name the same cluster as
the current profile (see `tidemark profile`).
  TIDEMARK_BROKERS       brokers, like --brokers
  TIDEMARK_PROFILE       the current profile, in place of the one from `tidemark profile use`
  TIDEMARK_LOGIN         a login file, like --login: brokers, CA certificates, user and password
  TIDEMARK_SECURITY_DIR  a directory with cluster.pem, to connect as the administrator
  TIDEMARK_CA            CA certificates, like --ca
  TIDEMARK_CERT          a client certificate, like --cert, with its key in TIDEMARK_CERT_KEY
  TIDEMARK_TOKEN_FILE    a file with an OAuth token, like --token-file";

/// Manage a Tidemark cluster, and produce and consume records
#[derive(Debug, Parser)]
#[command(
    name = "tidemark",
    version = release::VERSION,
    propagate_version = false,
    subcommand_required = true,
    arg_required_else_help = true,
    after_help = EXAMPLES,
    after_long_help = format!("{EXAMPLES}\n\n{TASKS}\n\n{CLUSTERS}\n\n{PLUGINS}\n\n{EXIT_CODES_HELP}"),
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub globals: Globals,
    #[command(subcommand)]
    pub command: Command,
}

/// Flags that every verb takes.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Globals {
    /// Bootstrap brokers, as comma-separated host:port; also set by `TIDEMARK_BROKERS` [default:
    /// 127.0.0.1:9092]
    #[arg(short, long, global = true, value_delimiter = ',')]
    pub brokers: Vec<String>,

    /// Use the brokers and the login of this profile (see `tidemark profile`); also set by `TIDEMARK_PROFILE`
    #[arg(long, global = true, value_name = "NAME", conflicts_with = "brokers")]
    pub profile: Option<String>,

    /// Connect with TLS and trust the CA certificates in this file, or with `system` those of the operating
    /// system; also set by `TIDEMARK_CA`. Set
    /// `TIDEMARK_SECURITY_DIR` instead to connect as the administrator
    #[arg(long, global = true, value_name = "FILE")]
    pub ca: Option<PathBuf>,

    /// Connect to the cluster in this file, with its CA certificates and SASL/SCRAM credentials;
    /// `tidemark user create --print tidemark` writes it; also set by `TIDEMARK_LOGIN`
    #[arg(long, global = true, value_name = "FILE")]
    pub login: Option<PathBuf>,

    /// Authenticate with the client certificate in this PEM file (mTLS); also set by `TIDEMARK_CERT`
    #[arg(long, global = true, value_name = "FILE", hide_short_help = true)]
    pub cert: Option<PathBuf>,

    /// The private key of --cert, unless that file has it; also set by `TIDEMARK_CERT_KEY`
    #[arg(long, global = true, value_name = "FILE", requires = "cert", hide_short_help = true)]
    pub cert_key: Option<PathBuf>,

    /// Authenticate with the OAuth token in this file, which is read for each connection; also set by
    /// `TIDEMARK_TOKEN_FILE`
    #[arg(long, global = true, value_name = "FILE", hide_short_help = true)]
    pub token_file: Option<PathBuf>,

    /// Output format; `wide` prints every column regardless of the terminal width
    #[arg(short, long, global = true, value_enum, default_value_t, hide_possible_values = true)]
    #[arg(value_name = "table|wide|json|yaml|csv|name")]
    pub output: Format,

    /// Print tables without column names
    #[arg(long, global = true)]
    pub no_headers: bool,

    /// When to use colour; `auto`: on a terminal, unless `NO_COLOR` is set
    #[arg(long, global = true, value_enum, default_value_t, hide_possible_values = true)]
    #[arg(value_name = "auto|always|never")]
    pub color: Color,

    /// How long to wait for a response from the cluster [default: 10s; 2m to deliver a record]
    #[arg(long, global = true, value_name = "DURATION", value_parser = quantity::parse_duration)]
    pub timeout: Option<Duration>,

    /// Accepted by every verb, so that scripts can always pass it. Verbs that ask a question declare
    /// it again, with help, and read it.
    #[arg(short = 'y', long, global = true, hide = true)]
    pub yes: bool,
}

impl Globals {
    /// The flags that choose the cluster.
    pub(crate) fn cluster(&self) -> Flags {
        Flags {
            brokers: self.brokers.clone(),
            profile: self.profile.clone(),
            login: self.login.clone(),
            ca: self.ca.clone(),
            identity: IdentityFiles {
                cert: self.cert.clone(),
                cert_key: self.cert_key.clone(),
                token_file: self.token_file.clone(),
            },
            names: FlagNames::default(),
        }
    }

    pub(crate) fn output(&self) -> Output {
        Output::new(self.output, !self.no_headers, self.color).for_stdout()
    }

    /// Chooses the cluster, and shows its mark.
    pub(crate) fn session(&self) -> Result<Session, CliError> {
        let environment = Environment::read();
        Ok(target::choose(&self.cluster(), &environment, self.timeout, self.output())?.announce())
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create, list, describe, alter, trim, copy and delete topics
    Topic(topic::TopicArgs),
    Produce(Box<produce::ProduceArgs>),
    Consume(Box<consume::ConsumeArgs>),
    /// Inspect consumer groups and their lag, reset offsets, remove members
    Group(group::GroupArgs),
    /// Register, list, check and import schemas: Avro, Protobuf and JSON Schema
    Schema(schema::SchemaArgs),
    Apply(apply::ApplyArgs),
    /// Measure throughput and latency
    Bench(Box<bench::BenchArgs>),
    /// List, describe, drain (decommission) and remove brokers
    Broker(broker::BrokerArgs),
    /// Show the recovery point of the backup; check, list, verify and clean its bucket
    Bucket(bucket::BucketArgs),
    /// Copy topics from Kafka or another Tidemark with their offsets: to migrate, or as a standby
    Mirror(mirror::MirrorArgs),
    /// Check health, manage the controller quorum, set up TLS, enforce ACLs
    Cluster(cluster::ClusterArgs),
    /// Inspect partitions and their ISR, reassign replicas, elect preferred leaders
    Partition(partition::PartitionArgs),
    /// List, describe and abort transactions
    Txn(txn::TxnArgs),
    /// Manage client quotas: produce, consume and connection rates
    Quota(quota::QuotaArgs),
    Up(up::UpArgs),
    /// Manage SASL users and ACLs
    User(user::UserArgs),
    Access(cluster::access::AccessArgs),
    Audit(audit::AuditArgs),
    /// Manage profiles: named clusters with their logins
    Profile(profile::ProfileArgs),
    /// Print a shell completion script, which also completes topic and group names
    Completion(CompletionArgs),
    /// Print the program and protocol versions
    Version,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark completion bash > ~/.local/share/bash-completion/completions/tidemark
  tidemark completion zsh > ~/.zfunc/_tidemark
  tidemark completion fish > ~/.config/fish/completions/tidemark.fish")]
pub(crate) struct CompletionArgs {
    #[arg(value_enum)]
    shell: Shell,
}

/// Parses the command line. Prints help or wrong usage itself, and exits.
pub(crate) fn parse(commit: &str) -> Result<Cli, CliError> {
    let matches = Cli::command().version(release::with_commit(commit)).try_get_matches();
    matches.and_then(|mut matches| Cli::from_arg_matches_mut(&mut matches)).or_else(|error| {
        let is_no_number = matches!(error.source(), Some(it) if it.is::<ParseIntError>());
        match (error.get(ContextKind::InvalidArg), error.get(ContextKind::InvalidValue)) {
            (Some(arg), Some(value)) if is_no_number => {
                Err(CliError::usage(format!("{arg} takes a whole number, not `{value}`")))
            }
            _ => {
                let words: Vec<OsString> = std::env::args_os().collect();
                plugin::run(&error, &words)?;
                let words: Vec<String> =
                    words.iter().map(|word| word.to_string_lossy().into_owned()).collect();
                Err(foreign::explain(&error, &words).unwrap_or_else(|| error.exit()))
            }
        }
    })
}

/// Runs the verb.
pub(crate) fn run(cli: Cli, commit: &'static str) -> Result<Exit, CliError> {
    let globals = cli.globals;
    // The profile commands must work with an invalid profile, so that it can be fixed.
    let session = match cli.command {
        Command::Profile(_) | Command::Completion(_) | Command::Version | Command::Up(_) => {
            Session::local(globals.timeout, globals.output())
        }
        _ => globals.session()?,
    };
    let moves_records = match &cli.command {
        Command::Produce(_) | Command::Consume(_) | Command::Bench(_) => true,
        Command::Topic(args) => args.moves_records(),
        _ => false,
    };
    let running: Running<'_> = match cli.command {
        Command::Produce(args) => produce::run(&session, *args),
        Command::Consume(args) => consume::run(&session, *args),
        Command::Bench(args) => bench::run(&session, *args),
        Command::Topic(args) => Box::pin(topic::run(&session, args)),
        Command::Group(args) => Box::pin(group::run(&session, args)),
        Command::Schema(args) => Box::pin(schema::run(&session, args)),
        Command::Apply(args) => Box::pin(apply::run(&session, args)),
        Command::Broker(args) => Box::pin(broker::run(&session, args)),
        Command::Bucket(args) => Box::pin(bucket::run(&session, args)),
        Command::Mirror(args) => Box::pin(mirror::run(&session, args)),
        Command::Txn(args) => Box::pin(txn::run(&session, args)),
        Command::Cluster(args) => Box::pin(cluster::run(&session, args)),
        Command::Partition(args) => Box::pin(partition::run(&session, args)),
        Command::Quota(args) => Box::pin(quota::run(&session, args)),
        Command::Up(args) => Box::pin(up::run(&session, args)),
        Command::User(args) => Box::pin(user::run(&session, args)),
        Command::Audit(args) => Box::pin(audit::run(&session, args)),
        Command::Access(ref args) => Box::pin(cluster::access::show(&session, args)),
        Command::Profile(args) => return profile::run(&session, args, globals.cluster()),
        Command::Completion(args) => {
            return output::print_bytes(&complete::script(args.shell)?).map(|()| Exit::Success);
        }
        Command::Version => {
            return session.output.print(&VersionReport::new(commit)).map(|()| Exit::Success);
        }
    };
    // One thread starts fastest. To move records, it handles the files while others drive the sockets.
    let mut builder =
        if moves_records { Builder::new_multi_thread() } else { Builder::new_current_thread() };
    let runtime = builder.enable_all().build();
    runtime.map_err(|error| CliError::error(format!("cannot start: {error}")))?.block_on(running)
}

#[derive(Serialize)]
struct VersionReport {
    version: &'static str,
    commit: Option<&'static str>,
    protocol_version_min: u16,
    protocol_version_max: u16,
}

impl VersionReport {
    fn new(commit: &'static str) -> Self {
        Self {
            version: release::VERSION,
            commit: Some(commit).filter(|commit| !commit.is_empty()),
            protocol_version_min: VERSION_MIN,
            protocol_version_max: VERSION_MAX,
        }
    }
}

impl Report for VersionReport {
    const SCHEMA: &'static str = "tidemark/version/1";

    fn page(&self, page: &mut Page) {
        let line = format!(
            "tidemark {}, protocol {} to {}",
            self.version, self.protocol_version_min, self.protocol_version_max
        );
        let commit = self.commit.map_or_default(|commit| format!(", commit {commit}"));
        page.line(&(line + &commit), output::Tone::Plain);
    }

    fn names(&self) -> Vec<String> {
        vec![self.version.to_owned()]
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use clap::error::ErrorKind;

    use super::*;

    #[test]
    fn the_argument_tree_is_consistent() {
        Cli::command().debug_assert();
    }

    /// Every flag and every verb has a help text.
    #[test]
    fn every_verb_and_every_flag_has_help() {
        fn visit(command: &clap::Command, path: &str) {
            let path = format!("{path} {}", command.get_name());
            assert!(command.get_about().is_some(), "`{path}` has no help text");
            for argument in command.get_arguments() {
                let described = argument.get_help().is_some() || argument.get_id() == "shell";
                assert!(described, "`{path}` does not document {}", argument.get_id());
            }
            for inner in command.get_subcommands() {
                visit(inner, &path);
            }
        }
        visit(&Cli::command(), "");
    }

    /// Every line of an "Examples" block must be accepted by the parser itself.
    #[test]
    fn every_example_in_the_help_parses() {
        fn visit(command: &clap::Command, examples: &mut Vec<String>) {
            let help = command.get_after_help().map_or_default(ToString::to_string);
            let lines =
                help.lines().filter(|line| line.starts_with("  ") && line.contains("tidemark "));
            examples
                .extend(lines.map(|line| line[line.find("tidemark ").unwrap_or(0)..].to_owned()));
            for inner in command.get_subcommands() {
                visit(inner, examples);
            }
        }
        let mut examples = Vec::new();
        visit(&Cli::command(), &mut examples);
        assert!(examples.len() >= 5, "{examples:?}");
        for example in examples {
            let end = [" | ", " > ", " < "].iter().filter_map(|mark| example.find(mark)).min();
            let words = shell_words(&example[..end.unwrap_or(example.len())]);
            Cli::try_parse_from(&words).unwrap_or_else(|error| panic!("{example}: {error}"));
        }
    }

    /// Commands that the documents show exist, with their flags; some stand there without their arguments.
    #[test]
    fn every_command_in_the_documents_exists() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let (mut folders, mut pages) = (vec![root.join("docs")], vec![root.join("README.md")]);
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(folder).unwrap() {
                let path = entry.unwrap().path();
                if path.is_dir() {
                    folders.push(path);
                } else if path.extension().is_some_and(|extension| extension == "md") {
                    pages.push(path);
                }
            }
        }
        let mut count = 0;
        for page in pages {
            let text = fs::read_to_string(&page).unwrap();
            let in_blocks = text.lines().filter_map(|line| line.strip_prefix("$ "));
            // There `tidemark` names a release.
            let in_blocks = in_blocks.filter(|command| !command.starts_with("helm "));
            let in_text = text.split('`').skip(1).step_by(2);
            for command in in_blocks.chain(in_text.filter(|code| code.starts_with("tidemark "))) {
                let Some(start) = command.find("tidemark ") else { continue };
                let ends = [" | ", " > ", " < ", " &", ")"].iter();
                let end = ends.filter_map(|mark| command[start..].find(mark)).min();
                let words =
                    shell_words(&command[start..end.map_or(command.len(), |at| start + at)]);
                count += 1;
                if let Err(error) = Cli::try_parse_from(&words) {
                    let is_short = matches!(
                        error.kind(),
                        ErrorKind::MissingRequiredArgument
                            | ErrorKind::MissingSubcommand
                            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
                    );
                    let is_help = error.kind() == ErrorKind::DisplayHelp;
                    assert!(is_short || is_help, "{}: {command}: {error}", page.display());
                }
            }
        }
        assert!(count > 50, "only {count} commands found");
    }

    /// Splits at blanks outside single quotes.
    fn shell_words(line: &str) -> Vec<String> {
        line.split('\'')
            .enumerate()
            .flat_map(|(at, part)| match at % 2 {
                0 => part.split_whitespace().map(str::to_owned).collect(),
                _ => vec![part.to_owned()],
            })
            .collect()
    }
}
