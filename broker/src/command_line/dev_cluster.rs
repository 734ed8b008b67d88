//! The two sides of `tidemarkd --dev`: the supervisor, which is in `tidemark-local`, and a node.

use std::{
    env,
    path::{Path, PathBuf},
    process,
    time::Duration,
};

use anyhow::{Context as _, Result};
use tidemark_local::dev::{self, Options, lifetime};
use tidemark_runtime::{
    clock::Clock,
    config::{
        NodeConfig,
        value::{Kind as _, LogLevel},
    },
};
use tokio::runtime;

use super::{EXIT_FAILED, address_file, complain, dev::DevCluster, explain, watch_stdin};

/// Enables the events that say why a request was rejected, since most clients show only an error code.
const REJECTIONS: &str =
    "tidemark_kafka=info,tidemark_kafka::metadata=warn,tidemark_service::guarded=info";

/// Runs a temporary cluster whose nodes have the settings that were given for `config`.
pub(super) fn supervise(
    config: NodeConfig,
    address_file: Option<&Path>,
    cluster: DevCluster,
) -> Result<()> {
    let options = async {
        let config = address_file::apply(config, address_file).await?;
        let program = env::current_exe().context("cannot find the path of this program")?;
        let now = Duration::from_millis(u64::try_from(Clock::start().wall_ms()).unwrap_or(0));
        let mut options = Options::new(program, cluster.nodes);
        options.secure_from = cluster.is_secured.then_some(now);
        options.settings = config.given().chain(config.share_defaults.as_settings()).collect();
        options.ports = cluster.ports;
        options.ignored_settings = cluster.ignored_settings;
        Ok(options)
    };
    let runtime = runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("cannot start the runtime")?;
    let outcome = runtime.block_on(dev::run(options));
    runtime.shutdown_background();
    outcome
}

/// The log filter of a node.
pub(super) fn log_filter(level: LogLevel) -> String {
    // Audit events are otherwise logged at every level, which would fill the output of tests.
    let quiet = format!("{0},audit={0}", LogLevel::render(&level));
    if level == LogLevel::Warn { format!("{quiet},{REJECTIONS}") } else { quiet }
}

/// Makes a node end with its supervisor. Call it on the main thread.
pub(super) fn watch_supervisor(data_dir: PathBuf) -> Result<()> {
    watch_stdin(move || abandon(&data_dir))?;
    lifetime::follow_supervisor()
}

/// Deletes the cluster of a node whose supervisor was killed, and ends the process.
fn abandon(data_dir: &Path) -> ! {
    let dir = lifetime::cluster_dir(data_dir).expect("it was checked with the command line");
    if let Err(error) = lifetime::delete(dir) {
        complain(&explain(&error));
        process::exit(EXIT_FAILED.into());
    }
    process::exit(0)
}
