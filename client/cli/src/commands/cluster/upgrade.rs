//! `tidemark cluster upgrade`: raise the feature level now, or keep it from rising by itself.

use clap::Args;
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_protocol::messages::FeatureLevels;

use crate::{
    confirm::{Consent, Question},
    exit::{CliError, Exit},
    format::output::{self, Page, Report, Tone},
    session::Session,
};

/// The level to which brokers of this release raise a cluster at once.
const MINIMUM_LEVEL: u8 = 5;

/// Raise the feature level now, or pin it
///
/// The level rises by itself seven days after every node supports a higher one. A raise cannot be
/// undone: a release that does not support the level can no longer join the cluster or open its
/// data directories. Every node must be up.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark cluster upgrade --dry-run
  tidemark cluster upgrade --yes
  tidemark cluster upgrade --pin")]
pub(crate) struct UpgradeArgs {
    /// The new feature level [default: that of the newest release in the cluster]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(3..))]
    level: Option<u8>,

    /// Keep the level from rising by itself, so that a rollback stays possible
    #[arg(long, conflicts_with_all = ["level", "unpin"])]
    pin: bool,

    /// Remove the pin: the level rises seven days after every node supports a higher one
    #[arg(long, conflicts_with = "level")]
    unpin: bool,

    #[command(flatten)]
    consent: Consent,
}

#[derive(Serialize)]
struct Upgrade {
    previous_level: u8,
    feature_level: u8,
    /// Always empty: every level that a cluster can be at has all protections.
    protections: [&'static str; 0],
    /// Whether the level rises only on request.
    pinned: bool,
    dry_run: bool,
    #[serde(skip)]
    is_about_pin: bool,
}

impl Report for Upgrade {
    const SCHEMA: &'static str = "tidemark/cluster.upgrade/1";

    fn page(&self, page: &mut Page) {
        let from = self.previous_level;
        let to = self.feature_level;
        let verb = if self.dry_run { "would be" } else { "is" };
        let summary = match self.dry_run {
            _ if self.is_about_pin && self.pinned => {
                format!("The feature level {verb} pinned at {to}")
            }
            _ if self.is_about_pin => format!(
                "The feature level {to} {verb} unpinned; `tidemark cluster info` shows when it rises"
            ),
            _ if from == to => format!("The feature level is {to} already"),
            true => format!("The feature level would rise from {from} to {to}"),
            false => format!("Raised the feature level from {from} to {to}"),
        };
        page.line(&summary, Tone::Plain);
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
    let mut upgrade = Upgrade {
        previous_level: levels.cluster,
        feature_level: levels.cluster,
        protections: [],
        pinned: levels.is_pinned,
        dry_run: args.consent.dry_run,
        is_about_pin: args.pin || args.unpin,
    };
    if upgrade.is_about_pin {
        upgrade.pinned = args.pin;
        if !args.consent.dry_run {
            upgrade.feature_level = admin.pin_feature_level(args.pin).await?;
        }
    } else {
        upgrade.feature_level = raise(session, &admin, &levels, args).await?;
    }
    session.output.print(&upgrade)?;
    Ok(Exit::Success)
}

/// Returns the level that the cluster has afterwards, or would have.
async fn raise(
    session: &Session,
    admin: &Admin,
    levels: &FeatureLevels,
    args: &UpgradeArgs,
) -> Result<u8, CliError> {
    let from = levels.cluster;
    let to = target(levels, args.level)?;
    if from < MINIMUM_LEVEL {
        // A cluster of 0.5.0 puts waiting `topic_defaults` into effect, which can delete records.
        for warning in admin.topic_defaults_warnings().await {
            output::note(format_args!("warning: {warning}"));
        }
    }
    if to == from || args.consent.dry_run {
        return Ok(to);
    }
    let effect = format!(
        "This raises the feature level from {from} to {to}. After that, the cluster cannot be \
         downgraded to a release below level {to}."
    );
    args.consent.obtain(&Question::new(session, admin, "Raise it?").after(effect))?;
    Ok(admin.raise_feature_level(to).await?)
}

/// The level to raise the cluster to, or the reason why the controller would refuse it.
fn target(levels: &FeatureLevels, requested: Option<u8>) -> Result<u8, CliError> {
    let current = levels.cluster;
    let supported = levels.nodes.iter().filter_map(|node| node.supported);
    let level = requested.unwrap_or(supported.fold(current, u8::max));
    // The upgrade itself has raised the cluster past the levels of earlier releases.
    let level = level.max(current.min(MINIMUM_LEVEL));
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
        assert_eq!(target(5, [Some(6), Some(6)], None), Some(6));
        assert_eq!(target(1, [Some(5), Some(5)], None), Some(5));
        assert_eq!(target(5, [Some(6), Some(6)], Some(4)), Some(5));
        assert_eq!(target(6, [Some(6), None], None), Some(6), "there is nothing to do");
        assert_eq!(target(5, [Some(6), Some(5)], None), None);
        assert_eq!(target(5, [Some(6), None], None), None);
        assert_eq!(target(6, [Some(6), Some(6)], Some(5)), None);
    }
}
