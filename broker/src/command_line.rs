//! `tidemarkd`: reads the configuration, starts logging, runs the broker and turns the outcome into
//! an exit code.
//!
//! It makes no decisions about data. Exit codes: 0 after a graceful shutdown, 1 after a failure or
//! a forced shutdown, 2 for an invalid command line or configuration.

mod address_file;
mod dev;
mod dev_cluster;
mod flags;
mod offline;
#[cfg(test)]
mod tests;

use std::{
    env, future,
    io::{self, IsTerminal, Write},
    path::Path,
    process::{self, ExitCode},
    time::Duration,
};

use anyhow::Context;
use rustix::{fs::Mode, process::umask};
use tidemark_http::{
    console,
    monitoring_port::{Gate, HttpServer},
};
use tidemark_protocol::release;
use tidemark_runtime::{
    clock::Clock,
    config::{ENVIRONMENT_LOG, NodeConfig, value::LogLevel},
    health::{Health, HealthState, Reason},
    logging::{self, Log},
    metrics::Metrics,
    systemd::{self, Supervisor},
    tasks::{Shutdown, Tasks},
};
use tidemark_storage::{DiskError, OpenError, disk::Operation};
use tokio::{
    runtime,
    signal::unix::{SignalKind, signal},
};

pub use self::flags::command;
use self::{
    dev::Dev,
    flags::{CommandLine, UsageError},
};
use crate::server::{
    self, ServerError,
    banner::{self, Banner},
};

const EXIT_FAILED: u8 = 1;
const EXIT_USAGE: u8 = 2;
/// How long the last flush may take, beyond the parts of a stop that `shutdown_timeout` bounds.
const LAST_FLUSH_TIMEOUT: Duration = Duration::from_mins(1);

const LOST_METADATA_ADVICE: &str = "if the cluster has other controllers, list them in \
    `controllers`, and this node copies the metadata from them; otherwise restore the data directory \
    from a backup, or save each topic with `tidemark topic export --data-dir` and import it into a \
    new cluster";

/// Runs `tidemarkd`, built from `commit`, with the process's arguments and environment.
pub fn main(commit: &str) -> ExitCode {
    // Others get no access to anything that this process creates, through whichever library.
    let inherited = umask(Mode::RWXO);
    umask(inherited | Mode::RWXO);
    let command = command().version(release::with_commit(commit));
    let lossy = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    let environment = env::vars_os().map(|(name, value)| (lossy(name), lossy(value)));
    match CommandLine::parse(command, env::args_os(), environment) {
        Ok(CommandLine { check_config: true, config, .. }) => {
            for warning in &config.warnings {
                complain(warning);
            }
            say(&config.to_toml());
            ExitCode::SUCCESS
        }
        Ok(CommandLine { config, repair: Some(repair), .. }) => {
            report(&offline::run(&config, repair))
        }
        Ok(CommandLine { config, dev: Some(Dev::Supervisor(cluster)), address_file, .. }) => {
            report(&dev_cluster::supervise(config, address_file.as_deref(), cluster))
        }
        Ok(CommandLine { config, stop_with_stdin, address_file, .. }) => {
            run(config, stop_with_stdin, address_file.as_deref())
        }
        Err(UsageError::Flags(error)) => {
            // `--help` and `--version` end here, too, with their own stream and exit code.
            error.print().ok();
            ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(EXIT_USAGE))
        }
        Err(error) => {
            complain(&error.to_string());
            ExitCode::from(EXIT_USAGE)
        }
    }
}

fn run(config: NodeConfig, stop_with_stdin: bool, address_file: Option<&Path>) -> ExitCode {
    let filter = env::var(ENVIRONMENT_LOG).ok().filter(|filter| !filter.is_empty());
    // Someone who starts a broker by hand reads the banner, which the broker's own log lines would
    // push off the screen.
    let is_watched = io::stderr().is_terminal() && config.is_default("log_level");
    let level = if is_watched { LogLevel::Warn } else { config.log_level };
    let filter = filter.or_else(|| config.is_temporary.then(|| dev_cluster::log_filter(level)));
    let log = match logging::start(level, config.log_format, filter.as_deref()) {
        Ok(log) => log,
        Err(error) => {
            complain(&error.to_string());
            return ExitCode::from(EXIT_USAGE);
        }
    };
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    let threads = usize::try_from(config.network_threads).expect("bounded by its setting");
    let runtime = runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name("network")
        .enable_all()
        .build();
    let outcome = match runtime {
        Ok(runtime) => {
            let outcome = runtime.block_on(start(config, stop_with_stdin, address_file, &log));
            runtime.shutdown_background();
            outcome
        }
        Err(error) => Err(error).context("cannot start the network threads"),
    };
    log.finish(&outcome.as_ref().err().map_or_default(|error| complaint(&explain(error))));
    exit_code(&outcome)
}

/// Ends a command that has no log.
fn report(outcome: &anyhow::Result<()>) -> ExitCode {
    if let Err(error) = outcome {
        complain(&explain(error));
    }
    exit_code(outcome)
}

fn exit_code(outcome: &anyhow::Result<()>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let needs_setting =
                matches!(error.downcast_ref(), Some(ServerError::TransitionNotChosen));
            ExitCode::from(if needs_setting { EXIT_USAGE } else { EXIT_FAILED })
        }
    }
}

/// Watches for the reasons to stop, completes the configuration, and runs the broker.
async fn start(
    config: NodeConfig,
    stop_with_stdin: bool,
    address_file: Option<&Path>,
    log: &Log,
) -> anyhow::Result<()> {
    let health = Health::starting();
    let shutdown = Shutdown::new();
    watch_signals(&shutdown, &health, log.clone())?;
    if config.is_temporary {
        dev_cluster::watch_supervisor(config.data_dir.clone())?;
    } else if stop_with_stdin {
        let health = health.clone();
        let shutdown = shutdown.clone();
        watch_stdin(move || {
            tracing::info!("standard input closed; stopping");
            health.raise(Reason::Stopping, "standard input closed");
            shutdown.start();
        })?;
    }
    match shutdown.or_stop(address_file::apply(config, address_file)).await {
        Some(config) => serve(&config?, health, shutdown).await,
        None => Ok(()),
    }
}

/// Runs the broker until `shutdown` or a failure ends it.
async fn serve(config: &NodeConfig, health: Health, shutdown: Shutdown) -> anyhow::Result<()> {
    let is_new = !config.data_dir.exists();
    let metrics = Metrics::new(Clock::start(), health.clone());

    // Metrics and health stay available while everything else stops, so this part stops last.
    let outside = Tasks::new(Shutdown::new());
    report_to_supervisor(config, &health, &outside);
    let console = console::embedded(config, &health);
    let is_secured = config.security_dir.is_some();
    let address = &config.http_listen;
    let gate = Gate::new(is_secured).with_anonymous_local_metrics(config.anonymous_local_metrics);
    let state = health.clone();
    let counters = metrics.clone();
    let http =
        HttpServer::bind_with(address, state, counters, console.clone(), gate.clone()).await?;
    outside.spawn("http", http.run(outside.shutdown().clone()));
    let history = console::keep_history(console, metrics.clone(), outside.shutdown().clone());
    outside.spawn("console", history);

    let broker = server::run_node(config.clone(), metrics, health.clone(), gate, shutdown.clone());
    let announce = async {
        let state = health.ready().await;
        let scheme = if is_secured { "https" } else { "http" };
        let banner = banner(config, &state, is_new).with_console_scheme(scheme).to_string();
        // Not awaited: standard output can block as the log can.
        drop(tokio::task::spawn_blocking(move || say(&banner)));
        future::pending::<()>().await;
    };
    let outcome = tokio::select! {
        outcome = broker => outcome.map_err(anyhow::Error::from),
        () = announce => unreachable!("the announcement never completes"),
    };
    if let Err(error) = &outcome {
        health.raise(Reason::Stopping, error.to_string());
    }
    outside.shutdown().start();
    if let Err(error) = outside.finished(config.shutdown_timeout).await {
        tracing::warn!(%error, "the HTTP port was closed with requests in progress");
    }
    if outcome.is_ok() {
        tracing::info!("stopped");
    }
    outcome
}

/// The first SIGTERM or SIGINT stops the broker cleanly. The second ends the process at once, which
/// loses nothing that was acknowledged.
fn watch_signals(shutdown: &Shutdown, health: &Health, log: Log) -> anyhow::Result<()> {
    let mut terminate =
        signal(SignalKind::terminate()).context("cannot install the SIGTERM handler")?;
    let mut interrupt =
        signal(SignalKind::interrupt()).context("cannot install the SIGINT handler")?;
    let shutdown = shutdown.clone();
    let health = health.clone();
    // Not awaited: the task lives until the process ends.
    Tasks::new(shutdown.clone()).spawn("signals", async move {
        loop {
            let name = tokio::select! {
                _ = terminate.recv() => "SIGTERM",
                _ = interrupt.recv() => "SIGINT",
            };
            if shutdown.has_started() {
                log.finish(&complaint(&format!("{name} again: stopping immediately")));
                process::exit(EXIT_FAILED.into());
            }
            tracing::info!(signal = name, "stopping gracefully; a second signal stops immediately");
            health.raise(Reason::Stopping, format!("received {name}"));
            shutdown.start();
        }
    });
    Ok(())
}

/// Calls `stop` when standard input ends, so that the broker does not outlive the process at the
/// other end, however that one ends.
fn watch_stdin(stop: impl FnOnce() + Send + 'static) -> anyhow::Result<()> {
    let watch = move || {
        // An unreadable input has ended, too.
        io::copy(&mut io::stdin().lock(), &mut io::sink()).ok();
        stop();
    };
    // Not awaited: the thread reads until the process ends.
    let watching = Tasks::new(Shutdown::new()).spawn_thread("stdin", watch);
    watching.map(drop).context("cannot watch standard input")
}

/// Keeps systemd informed, if it has started this process.
fn report_to_supervisor(config: &NodeConfig, health: &Health, tasks: &Tasks) {
    let Some(name) = env::var_os(systemd::ENVIRONMENT_SOCKET) else { return };
    match Supervisor::connect(&name) {
        Ok(supervisor) => {
            // Leadership, requests and the HTTP port each may take the whole `shutdown_timeout`.
            let stop_time = config.shutdown_timeout * 3 + LAST_FLUSH_TIMEOUT;
            tasks.spawn("supervisor", supervisor.follow(health.clone(), stop_time));
        }
        Err(error) => {
            tracing::warn!(%error, ?name, "cannot send readiness notifications to the supervisor");
        }
    }
}

fn banner(config: &NodeConfig, state: &HealthState, is_new: bool) -> Banner {
    Banner {
        version: release::VERSION,
        data_address: state.data_address,
        http_address: state.http_address,
        data_dir: config.data_dir.clone(),
        is_new,
        pid: process::id(),
        client: banner::client_command_for(config.security_dir.as_deref()),
        client_options: state.data_address.map_or_default(banner::client_options),
    }
}

/// The error, its causes that the text does not mention yet, and what to do next.
fn explain(error: &anyhow::Error) -> String {
    let mut text = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    let advice = match error.downcast_ref() {
        Some(ServerError::DataDir(error)) => data_dir_advice(error),
        Some(ServerError::Metadata(error)) if error.is_corruption() => LOST_METADATA_ADVICE,
        Some(ServerError::MetadataGone { .. }) => LOST_METADATA_ADVICE,
        _ => return text,
    };
    format!("{text}\n{advice}")
}

fn data_dir_advice(error: &OpenError) -> &'static str {
    match error {
        OpenError::Damaged { path, .. }
        | OpenError::Disk(
            DiskError::Io { path, operation: Operation::Read, .. }
            | DiskError::TooLarge { path, .. },
        ) if path.ends_with("format") => {
            "check the disk, then run `tidemarkd --restore-identity` with this node's settings"
        }
        OpenError::Locked { .. } => {
            "stop that process, or choose another directory with --data-dir DIR"
        }
        OpenError::Foreign { .. } => {
            "pass the directory's own node id with --node-id N, or choose another directory with \
             --data-dir DIR"
        }
        OpenError::NotEmpty { .. } => {
            "give it an empty directory, or one that does not exist yet, with --data-dir DIR"
        }
        OpenError::NewerFormat { .. } => {
            "run the version that wrote it, or choose another directory with --data-dir DIR"
        }
        OpenError::Damaged { .. } => {
            "nothing was changed; check the disk, restore a backup, or choose another directory \
             with --data-dir DIR"
        }
        OpenError::Disk(_) => {
            "the directory, or its parent if it is to be created, must exist and be writable for \
             this user; choose another with --data-dir DIR"
        }
    }
}

/// Prints to standard output. A closed one is no reason to stop serving.
fn say(text: &str) {
    writeln!(io::stdout(), "{}", text.trim_end()).ok();
}

/// Prints a problem to standard error, while there is no log.
fn complain(text: &str) {
    io::stderr().write_all(complaint(text).as_bytes()).ok();
}

fn complaint(text: &str) -> String {
    text.lines().flat_map(|line| ["tidemarkd: ", line, "\n"]).collect()
}
