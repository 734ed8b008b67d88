//! The two sides of `tidemarkd --dev`: the supervisor, which is in `tidemark-local`, and a node.

use std::{env, path::Path, process, time::Duration};

use anyhow::{Context as _, Result};
use tidemark_local::dev::{self, Options, lifetime};
use tokio::runtime;

use super::{EXIT_FAILED, address_file, complain, explain};
use crate::{config::NodeConfig, process::clock::Clock};

/// Runs a temporary cluster whose nodes have the settings that were given for `config`.
pub(super) fn supervise(
    config: NodeConfig,
    address_file: Option<&Path>,
    nodes: u16,
    is_secured: bool,
) -> Result<()> {
    let options = async {
        let config = address_file::apply(config, address_file).await?;
        let program = env::current_exe().context("cannot find the path of this program")?;
        let now = Duration::from_millis(u64::try_from(Clock::start().wall_ms()).unwrap_or(0));
        let mut options = Options::new(program, nodes);
        options.secure_from = is_secured.then_some(now);
        options.settings = config.given().collect();
        Ok(options)
    };
    let runtime = runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("cannot start the runtime")?;
    let outcome = runtime.block_on(dev::run(options));
    runtime.shutdown_background();
    outcome
}

/// Deletes the cluster of a node whose supervisor was killed, and ends the process.
pub(super) fn abandon(data_dir: &Path) -> ! {
    let dir = lifetime::cluster_dir(data_dir).expect("it was checked with the command line");
    if let Err(error) = lifetime::delete(dir) {
        complain(&explain(&error));
        process::exit(EXIT_FAILED.into());
    }
    process::exit(0)
}
