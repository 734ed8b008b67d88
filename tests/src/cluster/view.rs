//! Queries the nodes for the cluster's state, and waits for expected states.

use std::{
    collections::BTreeSet,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use tidemark_client::ClientConfig;
use tidemark_controller::{Command, IncarnationId, RegisterBroker, Submission};
use tidemark_protocol::{
    DirectoryId, NodeId, PartitionIndex,
    messages::{
        ControllerCommandRequest, CoordinatorKind, DescribeLogDirsRequest, FindCoordinatorRequest,
        FindCoordinatorResponse, MetadataRequest, MetadataResponse, PartitionMetadata,
        TopicMetadata,
    },
};

use super::{Cluster, TIMEOUT};
use crate::{
    http::{self, Response},
    raw::Raw,
};

/// How long to wait for one node's response before trying the next node.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The tests poll, because the protocol has no notification of metadata changes.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Cluster {
    /// Fetches a node's metadata from its listen address, which bypasses any proxy in front of it.
    pub fn metadata_of(&self, id: NodeId) -> Result<MetadataResponse> {
        if self.security.is_some() {
            let bootstrap = vec![self.addresses(id)?.listen.to_string()];
            let config = ClientConfig { bootstrap, ..self.client_config() };
            return self.ask_with(config, async |admin| Ok(admin.metadata(None).await?));
        }
        let mut raw = Raw::open_at(self.addresses(id)?.listen, RESPONSE_TIMEOUT)?;
        Ok(raw.call(&MetadataRequest::default(), &[])?.0?)
    }

    /// The newest metadata among the nodes that respond.
    pub fn metadata(&self) -> Result<MetadataResponse> {
        let up = self.ids().into_iter().filter(|id| self.is_up(*id));
        let mut last = None;
        let mut responses = Vec::new();
        for id in up {
            match self.metadata_of(id) {
                Ok(response) => responses.push(response),
                Err(error) => last = Some(error.context(format!("node {id}"))),
            }
        }
        let best = responses.into_iter().max_by_key(|response| response.metadata_index);
        best.ok_or_else(|| last.unwrap_or_else(|| anyhow::anyhow!("no node is up")))
    }

    /// Waits until the metadata satisfies a condition. On a timeout, the error names `what`.
    pub fn await_metadata(
        &self,
        what: &str,
        mut holds: impl FnMut(&MetadataResponse) -> bool,
    ) -> Result<MetadataResponse> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let seen = match self.metadata() {
                Ok(metadata) if holds(&metadata) => return Ok(metadata),
                Ok(metadata) => format!("{metadata:#?}"),
                Err(error) => format!("{error:#}"),
            };
            if Instant::now() >= deadline {
                bail!("timed out after {TIMEOUT:?} waiting for {what}. Last seen: {seen}");
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits until there is an active controller, and every running broker is registered and not
    /// fenced.
    pub fn await_formed(&self) -> Result<()> {
        let is_here = |id: &NodeId| self.is_up(*id) && self.is_broker(*id);
        let up: BTreeSet<_> = self.ids().into_iter().filter(is_here).collect();
        let formed = |metadata: &MetadataResponse| {
            let serving = metadata.brokers.iter().filter(|broker| !broker.fenced);
            let serving: BTreeSet<_> = serving.map(|broker| broker.id).collect();
            metadata.controller_id.is_some() && up.is_subset(&serving)
        };
        self.await_metadata("a controller, and every node registered", formed).map(drop)
    }

    /// Waits until a node other than `not` is the active controller.
    pub fn await_controller(&self, not: Option<NodeId>) -> Result<NodeId> {
        let elected =
            |metadata: &MetadataResponse| metadata.controller_id.filter(|id| Some(*id) != not);
        let metadata = self.await_metadata("a controller", |m| elected(m).is_some())?;
        elected(&metadata).context("checked above")
    }

    /// Waits until a node other than `not` leads the partition.
    pub fn await_leader(
        &self,
        topic: &str,
        index: PartitionIndex,
        not: Option<NodeId>,
    ) -> Result<NodeId> {
        let leader = |metadata: &MetadataResponse| {
            let leader = partition(metadata, topic, index)?.leader;
            leader.filter(|leader| Some(*leader) != not)
        };
        let what = format!("a leader of {topic}/{index}");
        let metadata = self.await_metadata(&what, |metadata| leader(metadata).is_some())?;
        leader(&metadata).context("checked above")
    }

    /// Waits until a running node reports a running coordinator for the group or transactional id.
    pub fn await_coordinator(
        &self,
        kind: CoordinatorKind,
        key: &str,
    ) -> Result<FindCoordinatorResponse> {
        let request = FindCoordinatorRequest { kind, key: key.to_owned(), timeout_ms: 10_000 };
        let deadline = Instant::now() + TIMEOUT;
        loop {
            for id in self.ids().into_iter().filter(|id| self.is_up(*id)) {
                let mut raw = Raw::open_at(self.addresses(id)?.listen, TIMEOUT)?;
                if let Ok(found) = raw.call(&request, &[])?.0
                    && self.is_up(found.broker)
                {
                    return Ok(found);
                }
            }
            ensure!(Instant::now() < deadline, "no broker coordinates {key}");
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Registers another incarnation under the id of an unresponsive node, as soon as the
    /// controller has expired that node's session. The request reports no feature level, so the
    /// cluster must be at level 2 or below.
    pub fn register_over(&self, id: NodeId) -> Result<()> {
        let command = Command::RegisterBroker(RegisterBroker {
            broker_id: id,
            incarnation: IncarnationId([0xdd; 16]),
            directory: DirectoryId([0xdd; 16]),
            host: "localhost".to_owned(),
            port: 1,
            rack: None,
            previous_broker_epoch: None,
            supports_access: true,
        });
        let command = Submission::Command(command).encode();
        let request = ControllerCommandRequest { command, timeout_ms: 1_000 };
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let controller = self.await_controller(Some(id))?;
            let mut raw =
                Raw::open_at(self.addresses(controller)?.listen, TIMEOUT)?.introduced()?;
            match raw.call(&request, &[])?.0 {
                Ok(_) => return Ok(()),
                Err(failure) => {
                    ensure!(
                        Instant::now() < deadline,
                        "the session of node {id} did not expire: {failure}"
                    );
                }
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits until every replica of every partition of the topic is in the ISR.
    pub fn await_in_sync(&self, topic: &str) -> Result<()> {
        let in_sync = |partition: &PartitionMetadata| {
            let sets = [&partition.isr, &partition.replicas]
                .map(|set| set.iter().collect::<BTreeSet<_>>());
            sets[0] == sets[1] && partition.leader.is_some()
        };
        let all = |metadata: &MetadataResponse| {
            let topic = find(metadata, topic);
            topic.is_some_and(|topic| topic.partitions.iter().all(in_sync))
        };
        self.await_metadata(&format!("every replica of {topic} in sync"), all).map(drop)
    }

    /// Connects to a node that was started without waiting for it.
    pub fn await_listening(&self, id: NodeId) -> Result<Raw> {
        let (address, deadline) = (self.addresses(id)?.listen, Instant::now() + TIMEOUT);
        loop {
            let raw = Raw::open_at(address, TIMEOUT);
            if raw.is_ok() || Instant::now() >= deadline {
                return raw;
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits until a node reports unrepaired damage. Such damage does not affect its readiness.
    pub fn await_damage(&self, id: NodeId) -> Result<()> {
        let address = self.broker(id)?.http_address();
        let deadline = Instant::now() + TIMEOUT;
        while !http::get(address, "/health/ready")?.body.contains("\"damaged\"") {
            ensure!(Instant::now() < deadline, "node {id} reports no damage");
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Waits until a node's `/health/ready` gives this reason for not being ready, or with `None`
    /// until the node is ready.
    pub fn await_health(&self, id: NodeId, reason: Option<&str>) -> Result<()> {
        let address = self.broker(id)?.http_address();
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let Response { status, body } = http::get(address, "/health/ready")?;
            let is_so = match reason {
                Some(reason) => status == 503 && body.contains(&format!("{reason:?}")),
                None => status == 200,
            };
            if is_so {
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "node {id} does not report {reason:?}: {status} {body}"
            );
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits until the node reports that its replicas have caught up since it started.
    pub fn await_caught_up(&self, id: NodeId) -> Result<()> {
        let address = self.broker(id)?.http_address();
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let Response { status, body } = http::get(address, "/health/caught-up")?;
            if status == 200 {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "node {id} does not catch up: {body}");
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits until the node reports this state for its disk: `ok`, `full` or `failed`.
    pub fn await_disk(&self, id: NodeId, state: &str) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        let mut raw = Raw::open_at(self.addresses(id)?.listen, TIMEOUT)?;
        loop {
            let dirs = raw.call(&DescribeLogDirsRequest::default(), &[])?.0?.dirs;
            if dirs.iter().all(|dir| dir.state == state) {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "node {id}: the disk is not {state}: {dirs:?}");
            thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Finds a topic in a metadata response.
pub fn find<'a>(metadata: &'a MetadataResponse, topic: &str) -> Option<&'a TopicMetadata> {
    metadata.topics.iter().find(|known| known.name == topic)
}

/// Finds a partition in a metadata response.
pub fn partition<'a>(
    metadata: &'a MetadataResponse,
    topic: &str,
    index: PartitionIndex,
) -> Option<&'a PartitionMetadata> {
    find(metadata, topic)?.partitions.get(usize::try_from(index).ok()?)
}
