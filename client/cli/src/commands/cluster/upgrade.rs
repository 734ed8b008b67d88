//! `tidemark cluster upgrade`: raise the feature level after a rolling upgrade.

use clap::Args;
use serde::Serialize;
use tidemark_protocol::messages::FeatureLevels;

use crate::{
    confirm::Consent,
    exit::{CliError, Exit},
    format::output::{self, Page, Report, Tone},
    session::Session,
};

/// The level of the first release that has this command.
const DEFAULT_LEVEL_MIN: u8 = 4;

/// Raise the feature level after all nodes are upgraded
///
/// This enables the protections that `tidemark cluster health` lists as inactive. It cannot be
/// undone: a release that does not support the level can no longer join the cluster or open its
/// data directories. Every node must be up.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark cluster upgrade --dry-run
  tidemark cluster upgrade --yes")]
pub(crate) struct UpgradeArgs {
    /// The new feature level [default: that of the newest release in the cluster]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(3..))]
    level: Option<u8>,

    #[command(flatten)]
    consent: Consent,
}

#[derive(Serialize)]
struct Upgrade {
    previous_level: u8,
    feature_level: u8,
    /// What the new level enables.
    protections: Vec<&'static str>,
    dry_run: bool,
}

impl Upgrade {
    fn new(previous_level: u8, feature_level: u8, dry_run: bool) -> Self {
        Self { previous_level, feature_level, protections: Vec::new(), dry_run }
    }
}

impl Report for Upgrade {
    const SCHEMA: &'static str = "tidemark/cluster.upgrade/1";

    fn page(&self, page: &mut Page) {
        let (from, to) = (self.previous_level, self.feature_level);
        let summary = match self.dry_run {
            _ if from == to => format!("The feature level is {to} already"),
            true => format!("The feature level would rise from {from} to {to}"),
            false => format!("Raised the feature level from {from} to {to}"),
        };
        page.line(&summary, Tone::Plain);
        for protection in &self.protections {
            page.line(&format!("  {protection}"), Tone::Plain);
        }
    }

    fn names(&self) -> Vec<String> {
        vec![self.feature_level.to_string()]
    }
}

pub(super) async fn run(session: &Session, args: &UpgradeArgs) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    let levels = admin.feature_levels().await?.ok_or_else(|| {
        CliError::new(Exit::Conflict, "a node runs a release that does not report feature levels")
            .with_hint("upgrade all nodes first")
    })?;
    let (from, mut to) = (levels.cluster, target(&levels, args.level)?);
    if from < DEFAULT_LEVEL_MIN && to >= DEFAULT_LEVEL_MIN {
        // Configured defaults wait for this level, and can delete records. Not every user may read them.
        for warning in admin.topic_defaults_warnings().await {
            output::note(format_args!("warning: {warning}"));
        }
    }
    if to > from && !args.consent.dry_run {
        if !args.consent.yes {
            output::note(format_args!(
                "This raises the feature level from {from} to {to}. After that, the cluster cannot \
                 be downgraded to a release below level {to}."
            ));
        }
        args.consent.obtain("Raise it?")?;
        to = admin.raise_feature_level(to).await?;
    }
    session.output.print(&Upgrade::new(from, to, args.consent.dry_run))?;
    Ok(Exit::Success)
}

/// The level to raise the cluster to, or the reason why the controller would refuse it.
fn target(levels: &FeatureLevels, requested: Option<u8>) -> Result<u8, CliError> {
    let current = levels.cluster;
    let supported = levels.nodes.iter().filter_map(|node| node.supported);
    let level = requested.unwrap_or(supported.fold(DEFAULT_LEVEL_MIN.max(current), u8::max));
    if level < current {
        let message = format!("the feature level is {current} and cannot be lowered to {level}");
        return Err(CliError::new(Exit::Conflict, message));
    }
    let behind = levels.nodes.iter().filter(|node| level > current && node.supported < Some(level));
    let reasons: Vec<_> = behind
        .map(|node| match node.supported {
            Some(supported) => format!("node {} supports only level {supported}", node.node),
            None => format!("node {} is down or still starting", node.node),
        })
        .collect();
    if reasons.is_empty() {
        return Ok(level);
    }
    let message = format!("cannot raise the feature level to {level}: {}", reasons.join("; "));
    Err(CliError::new(Exit::Conflict, message)
        .with_hint("upgrade and start all nodes, and remove those that are permanently gone"))
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::messages::NodeLevel;

    use super::*;

    #[test]
    fn the_target_must_be_supported_by_every_node() {
        let target = |cluster, supported: [Option<u8>; 2], requested| {
            let nodes = (1..).zip(supported).map(|(node, level)| NodeLevel::new(node, level));
            target(&FeatureLevels::new(cluster, nodes.collect()), requested).ok()
        };
        assert_eq!(target(1, [Some(4), Some(4)], None), Some(4));
        assert_eq!(target(4, [Some(5), Some(5)], None), Some(5));
        assert_eq!(target(1, [Some(4), Some(3)], Some(3)), Some(3));
        assert_eq!(target(4, [Some(4), None], None), Some(4), "there is nothing to do");
        assert_eq!(target(3, [Some(4), Some(3)], None), None);
        assert_eq!(target(3, [Some(3), Some(3)], None), None);
        assert_eq!(target(3, [Some(4), None], None), None);
        assert_eq!(target(4, [Some(4), Some(4)], Some(3)), None);
    }
}
