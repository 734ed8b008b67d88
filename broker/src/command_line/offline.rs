//! Runs the commands of `tidemarkd` that repair a stopped node.

use std::io::{self, BufRead as _, IsTerminal as _};

use anyhow::{Context as _, bail};
use tidemark_runtime::config::NodeConfig;
use tokio::runtime;

use super::{flags::Repair, say};
use crate::server::{new_cluster, recovery::StoppedController, restore_identity};

const CONFIRMATION: &str = "recover";

pub(super) fn run(config: &NodeConfig, repair: Repair) -> anyhow::Result<()> {
    let runtime = runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("cannot start a runtime")?;
    let outcome = match repair {
        Repair::RecoverQuorum { is_confirmed } => {
            return runtime.block_on(recover_quorum(config, is_confirmed));
        }
        Repair::Rejoin => StoppedController::lock(config)?.rejoin(),
        Repair::RestoreIdentity { cluster_id } => {
            runtime.block_on(restore_identity::run(config, cluster_id))
        }
        Repair::NewCluster { name } => runtime.block_on(new_cluster::run(config, &name)),
    };
    say(&outcome?);
    Ok(())
}

async fn recover_quorum(config: &NodeConfig, is_confirmed: bool) -> anyhow::Result<()> {
    let controller = StoppedController::lock(config)?;
    let (plan, report) = controller.plan(config).await?;
    say(&report);
    if !is_confirmed {
        confirm()?;
    }
    say(&format!("\n{}", controller.recover(&plan)?));
    Ok(())
}

fn confirm() -> anyhow::Result<()> {
    if !io::stdin().is_terminal() {
        bail!("nothing was changed; to recover the quorum, add --yes or run this in a terminal");
    }
    say(&format!("\nThis cannot be undone. Type `{CONFIRMATION}` to continue."));
    let answer = io::stdin().lock().lines().next().transpose().context("cannot read the answer")?;
    if answer.as_deref().map(str::trim) != Some(CONFIRMATION) {
        bail!("nothing was changed");
    }
    Ok(())
}
