//! Runs the commands of `tidemarkd` that repair a stopped node.

use std::io::{self, BufRead as _, IsTerminal as _};

use anyhow::{Context as _, bail};
use tokio::runtime;

use super::say;
use crate::{
    config::{Config, Repair},
    server::recovery::StoppedController,
};

const CONFIRMATION: &str = "recover";

pub(super) fn run(config: &Config, repair: Repair) -> anyhow::Result<()> {
    let controller = StoppedController::lock(config)?;
    let Repair::RecoverQuorum { is_confirmed } = repair else {
        say(&controller.rejoin()?);
        return Ok(());
    };
    let runtime = runtime::Builder::new_current_thread().enable_all().build();
    let (plan, report) =
        runtime.context("cannot start a runtime")?.block_on(controller.plan(config))?;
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
