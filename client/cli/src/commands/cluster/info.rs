//! `tidemark cluster info`: the cluster's brokers, controller, feature level and size.

use std::{collections::BTreeMap, time::Duration};

use clap::Args;
use futures_util::future::join_all;
use serde::Serialize;
use tidemark_client::Admin;
use tidemark_protocol::{
    BrokerId, NodeId, TimestampMs,
    messages::{FeatureLevels, MetadataResponse},
};

use crate::{
    commands::broker,
    exit::{CliError, Exit},
    format::{
        output::{Page, Report, Rows, Tone},
        quantity,
    },
    session::Session,
};

/// Time limit for what is shown as unknown if a node, or a majority of controllers, is down.
const DETAILS_TIMEOUT: Duration = Duration::from_secs(2);

/// Show the nodes and their versions, the controller, the feature level, and the number of topics
///
/// The versions and the feature level show whether a rolling upgrade is complete.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  tidemark cluster info
  tidemark cluster info -o json")]
pub(crate) struct InfoArgs {}

#[derive(Serialize)]
struct Info {
    cluster_id: String,
    controller_id: Option<BrokerId>,
    version: String,
    topics: usize,
    partitions: usize,
    brokers: Vec<Broker>,
    /// The controllers that are not brokers.
    dedicated_controllers: Vec<Controller>,
    /// `None`: the active controller did not report it.
    feature_level: Option<u8>,
    /// Whether the level rises only with `tidemark cluster upgrade`.
    feature_level_pinned: bool,
    /// About when the level rises by itself. `None`: that is not scheduled.
    feature_level_rises_at_ms: Option<TimestampMs>,
    /// Brokers and controllers.
    supported_levels: Vec<SupportedLevel>,
}

#[derive(Serialize)]
struct SupportedLevel {
    node: NodeId,
    /// `None`: the node is down.
    level: Option<u8>,
}

impl Info {
    /// The cluster's level, then each group of nodes that supports the same level.
    fn level_summary(&self) -> String {
        let Some(cluster) = self.feature_level else {
            return "unknown (the active controller is unreachable)".to_owned();
        };
        let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for one in &self.supported_levels {
            groups.entry(one.level).or_default().push(one.node.to_string());
        }
        let groups = groups.into_iter().rev().map(|(level, nodes)| {
            let (list, is_one) = (nodes.join(", "), nodes.len() == 1);
            match level {
                Some(level) if is_one => format!("node {list} supports {level}"),
                Some(level) => format!("nodes {list} support {level}"),
                None if is_one => format!("node {list} is down"),
                None => format!("nodes {list} are down"),
            }
        });
        let schedule = match self.feature_level_rises_at_ms {
            _ if self.feature_level_pinned => ", pinned".to_owned(),
            Some(at_ms) => format!(", rises at about {}", quantity::timestamp(at_ms)),
            None => String::new(),
        };
        format!("{cluster}{schedule} ({})", groups.collect::<Vec<_>>().join("; "))
    }
}

#[derive(Serialize)]
struct Broker {
    id: BrokerId,
    host: String,
    port: u16,
    rack: Option<String>,
    controller: bool,
    fenced: bool,
    /// `active`, `draining`, `read-only`, `stopping`, `fenced`, or `unknown` if it does not respond.
    state: &'static str,
    /// `None`: the node did not respond.
    version: Option<String>,
}

#[derive(Serialize)]
struct Controller {
    id: NodeId,
    address: String,
    /// `None`: the node did not respond.
    version: Option<String>,
}

impl Report for Info {
    const SCHEMA: &'static str = "tidemark/cluster.info/1";

    fn page(&self, page: &mut Page) {
        page.title(&format!("Cluster {}", self.cluster_id));
        let controller = self.controller_id.map_or("none".to_owned(), |id| id.to_string());
        page.fields(&[
            ("version", self.version.clone()),
            ("feature level", self.level_summary()),
            ("controller", controller),
            ("topics", quantity::count(self.topics as u64)),
            ("partitions", quantity::count(self.partitions as u64)),
        ]);
        let shown = |version: &Option<String>| version.as_deref().unwrap_or("-").to_owned();
        page.title("Brokers");
        let mut rows = Rows::new(&[">ID", "ADDRESS", "RACK", "ROLE", "STATE", "VERSION"]);
        for broker in &self.brokers {
            rows.push_toned(
                vec![
                    broker.id.to_string(),
                    format!("{}:{}", broker.host, broker.port),
                    broker.rack.clone().unwrap_or_else(|| "-".to_owned()),
                    if broker.controller { "controller" } else { "broker" }.to_owned(),
                    broker.state.to_owned(),
                    shown(&broker.version),
                ],
                if broker.fenced { Tone::Bad } else { Tone::Plain },
            );
        }
        page.table(&rows);
        if !self.dedicated_controllers.is_empty() {
            page.title("Dedicated controllers");
            let mut rows = Rows::new(&[">ID", "ADDRESS", "VERSION"]);
            for it in &self.dedicated_controllers {
                rows.push(vec![it.id.to_string(), it.address.clone(), shown(&it.version)]);
            }
            page.table(&rows);
        }
    }

    fn names(&self) -> Vec<String> {
        self.brokers.iter().map(|broker| broker.id.to_string()).collect()
    }
}

pub(super) async fn run(session: &Session, InfoArgs {}: &InfoArgs) -> Result<Exit, CliError> {
    let admin = session.admin().await?;
    let metadata = admin.metadata(None).await?;
    let version = admin.describe_broker(None, false).await?.version;
    let controller_id = metadata.controller_id;
    let admin = admin.with_timeout(DETAILS_TIMEOUT);
    let levels = async {
        controller_id?;
        admin.feature_levels().await.unwrap_or_default()
    };
    let versions = metadata.brokers.iter().map(async |broker| {
        if broker.fenced {
            return None;
        }
        Some(admin.describe_broker(Some(broker.id), false).await.ok()?.version)
    });
    let (levels, versions, dedicated_controllers) =
        tokio::join!(levels, join_all(versions), dedicated_controllers(&admin, &metadata));
    let nodes = levels.iter().flat_map(|FeatureLevels { nodes, .. }| nodes);
    let supported = nodes.map(|one| SupportedLevel { node: one.node, level: one.supported });
    let brokers = metadata.brokers.iter().zip(versions).map(|(broker, version)| Broker {
        controller: Some(broker.id) == controller_id,
        state: broker::current_state(broker, version.is_some()),
        id: broker.id,
        host: broker.host.clone(),
        port: broker.port,
        rack: broker.rack.clone(),
        fenced: broker.fenced,
        version,
    });
    let brokers = brokers.collect();
    session.output.print(&Info {
        cluster_id: metadata.cluster_id,
        controller_id,
        version,
        topics: metadata.topics.len(),
        partitions: metadata.topics.iter().map(|topic| topic.partitions.len()).sum(),
        brokers,
        dedicated_controllers,
        feature_level: levels.as_ref().map(|levels| levels.cluster),
        feature_level_pinned: levels.as_ref().is_some_and(|levels| levels.is_pinned),
        feature_level_rises_at_ms: levels.as_ref().and_then(|levels| levels.rises_at_ms),
        supported_levels: supported.collect(),
    })?;
    Ok(Exit::Success)
}

async fn dedicated_controllers(admin: &Admin, metadata: &MetadataResponse) -> Vec<Controller> {
    let voters = admin.describe_quorum().await.map_or_default(|quorum| quorum.members);
    let is_broker = |node| metadata.brokers.iter().any(|broker| broker.id == node);
    let dedicated = voters.into_iter().filter(|voter| !is_broker(voter.id.node));
    join_all(dedicated.map(async |voter| {
        let found = admin.describe_node_at(&voter.address).await.ok();
        let version = found.filter(|it| it.id == voter.id.node).map(|it| it.version);
        Controller { id: voter.id.node, address: voter.address, version }
    }))
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_grouped_by_the_level_that_they_support() {
        let levels = [Some(3), Some(2), None, Some(3)];
        let info = Info {
            cluster_id: String::new(),
            controller_id: Some(1),
            version: String::new(),
            topics: 0,
            partitions: 0,
            brokers: Vec::new(),
            dedicated_controllers: Vec::new(),
            feature_level: Some(2),
            feature_level_pinned: true,
            feature_level_rises_at_ms: None,
            supported_levels: (1..)
                .zip(levels)
                .map(|(node, level)| SupportedLevel { node, level })
                .collect(),
        };
        let expected = "2, pinned (nodes 1, 4 support 3; node 2 supports 2; node 3 is down)";
        assert_eq!(info.level_summary(), expected);
    }
}
