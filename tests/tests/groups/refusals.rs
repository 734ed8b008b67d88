//! Invalid requests to coordinators are rejected with a specific error code, and change nothing.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use tidemark_client::ErrorCode;
use tidemark_protocol::{
    Failure, TopicPartition,
    api::Request,
    messages::{
        CommitOffsetsRequest, CoordinatorKind, CreateTopicRequest, FindCoordinatorRequest,
        GroupHeartbeatRequest, GroupHeartbeatResponse, GroupMember, GroupSubscription,
        OffsetToCommit,
    },
};
use tidemark_tests::{
    cluster::{self, Cluster, ClusterConfig, TIMEOUT},
    raw::{Raw, batch},
};

fn heartbeat(member: &str, sequence: u64) -> GroupHeartbeatRequest {
    GroupHeartbeatRequest {
        group: "billing".to_owned(),
        member: member.to_owned(),
        epoch: 0,
        sequence,
        instance: None,
        rack: None,
        client_id: "test".to_owned(),
        subscription: Some(GroupSubscription { topics: vec!["orders".to_owned()], regex: None }),
        rebalance_timeout_ms: Some(10_000),
        assignor: None,
        owned: None,
        missed_processing_deadline: false,
        wait_ms: 0,
    }
}

fn commit(epoch: Option<i32>, offset: OffsetToCommit) -> CommitOffsetsRequest {
    let member = |epoch| GroupMember { member: "a".to_owned(), epoch, instance: None };
    CommitOffsetsRequest {
        group: "billing".to_owned(),
        member: epoch.map(member),
        offsets: vec![offset],
        timeout_ms: 10_000,
    }
}

struct Rig {
    raw: Raw,
    partition: TopicPartition,
    /// A partition of a topic that has no consumers.
    elsewhere: TopicPartition,
}

impl Rig {
    /// Connects to the only broker, creates a topic with two partitions, and finds the coordinator.
    fn new(cluster: &Cluster) -> Result<Self> {
        let mut raw = Raw::open(cluster.broker(1)?)?;
        // This topic is created first, so once a member has partitions of the other topic, its
        // coordinator knows both.
        let elsewhere = raw.create_topic("elsewhere", 1, &[])?[0];
        let partition = raw.create_topic("orders", 2, &[])?[0];
        let find = FindCoordinatorRequest {
            kind: CoordinatorKind::Group,
            key: "billing".to_owned(),
            timeout_ms: 10_000,
        };
        raw.call(&find, &[])?.0?;
        let mut rig = Self { raw, partition, elsewhere };
        rig.await_loaded()?;
        Ok(rig)
    }

    /// A new coordinator first learns of its role and reads its log, and sends no signal when it is done.
    fn await_loaded(&mut self) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        let unknown_member = GroupHeartbeatRequest { epoch: 1, ..heartbeat("nobody", 1) };
        while let Err(failure) = self.ask(&unknown_member)?
            && failure.code.is_retriable()
        {
            ensure!(Instant::now() < deadline, "{failure}");
            thread::sleep(Duration::from_millis(5));
        }
        Ok(())
    }

    fn ask<R: Request>(&mut self, request: &R) -> Result<Result<R::Response, Failure>> {
        Ok(self.raw.call(request, &[])?.0)
    }

    /// Joins the group, and sends heartbeats until it has its partitions.
    fn join(&mut self, member: &str) -> Result<GroupHeartbeatResponse> {
        let mut response = self.ask(&heartbeat(member, 1))??;
        let mut sequence = 1;
        while response.assignment.as_ref().is_none_or(Vec::is_empty) {
            sequence += 1;
            let next = GroupHeartbeatRequest {
                epoch: response.epoch,
                owned: Some(Vec::new()),
                subscription: None,
                ..heartbeat(member, sequence)
            };
            response = self.ask(&next)??;
        }
        Ok(response)
    }

    fn refused<R: Request>(&mut self, request: &R, code: ErrorCode) -> Result<()>
    where
        R::Response: std::fmt::Debug,
    {
        match self.ask(request)? {
            Err(failure) if failure.code == code => Ok(()),
            other => anyhow::bail!("not {code:?}: {other:?}"),
        }
    }

    fn offset(&self, partition: u32, metadata: &str) -> OffsetToCommit {
        OffsetToCommit {
            partition: TopicPartition { partition, ..self.partition },
            offset: 1,
            leader_epoch: None,
            metadata: metadata.to_owned(),
        }
    }

    /// The error code for the only partition of a commit.
    fn commit_code(&mut self, request: &CommitOffsetsRequest) -> Result<Option<ErrorCode>> {
        let response = self.ask(request)??;
        Ok(response.partitions[0].as_ref().err().map(|failure| failure.code))
    }
}

#[test]
fn invalid_heartbeats_are_refused() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        let mut rig = Rig::new(cluster)?;
        let regex = |regex: &str| GroupHeartbeatRequest {
            subscription: Some(GroupSubscription {
                topics: Vec::new(),
                regex: Some(regex.to_owned()),
            }),
            ..heartbeat("a", 1)
        };
        rig.refused(&regex("orders-("), ErrorCode::InvalidRegex)?;
        rig.refused(&regex(&"x".repeat(2_000)), ErrorCode::InvalidRegex)?;
        let unknown = GroupHeartbeatRequest { epoch: 3, ..heartbeat("nobody", 1) };
        rig.refused(&unknown, ErrorCode::UnknownMember)?;
        let nameless = GroupHeartbeatRequest { group: String::new(), ..heartbeat("a", 1) };
        rig.refused(&nameless, ErrorCode::InvalidGroup)?;
        let long = GroupHeartbeatRequest { member: "m".repeat(300), ..heartbeat("a", 1) };
        rig.refused(&long, ErrorCode::InvalidGroup)?;
        let assignor =
            GroupHeartbeatRequest { assignor: Some("best".to_owned()), ..heartbeat("a", 1) };
        rig.refused(&assignor, ErrorCode::UnknownAssignor)?;
        let nothing = GroupHeartbeatRequest { subscription: None, ..heartbeat("a", 1) };
        rig.refused(&nothing, ErrorCode::InvalidRequest)?;

        let joined = rig.join("a")?;
        let ahead = GroupHeartbeatRequest { epoch: joined.epoch + 5, ..heartbeat("a", 100) };
        rig.refused(&ahead, ErrorCode::FencedMemberEpoch)?;
        rig.refused(&heartbeat("a", 1), ErrorCode::StaleRequest)
    })
}

#[test]
fn invalid_offset_commits_are_refused_per_partition() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        let mut rig = Rig::new(cluster)?;
        let joined = rig.join("a")?;
        let epoch = Some(joined.epoch);
        let good = commit(epoch, rig.offset(0, "m"));
        ensure!(rig.commit_code(&good)?.is_none(), "a member commits for what it holds");
        let oversized = commit(epoch, rig.offset(0, &"m".repeat(5_000)));
        let code = rig.commit_code(&oversized)?;
        ensure!(code == Some(ErrorCode::OffsetMetadataTooLarge), "{code:?}");
        let nowhere = commit(epoch, rig.offset(7, ""));
        let code = rig.commit_code(&nowhere)?;
        ensure!(code == Some(ErrorCode::UnknownTopicOrPartition), "{code:?}");
        let elsewhere = OffsetToCommit { partition: rig.elsewhere, ..rig.offset(0, "") };
        let elsewhere = commit(epoch, elsewhere);
        let code = rig.commit_code(&elsewhere)?;
        ensure!(code == Some(ErrorCode::NotAssigned), "{code:?}");
        let ahead = commit(Some(joined.epoch + 1), rig.offset(0, ""));
        rig.refused(&ahead, ErrorCode::FencedMemberEpoch)?;
        let outsider = commit(None, rig.offset(0, ""));
        rig.refused(&outsider, ErrorCode::GroupNotEmpty)?;
        let unknown_member = CommitOffsetsRequest {
            member: Some(GroupMember { member: "b".to_owned(), epoch: 1, instance: None }),
            ..outsider
        };
        rig.refused(&unknown_member, ErrorCode::UnknownMember)
    })
}

#[test]
fn clients_cannot_change_internal_topics() -> Result<()> {
    cluster::with(ClusterConfig::nodes(1), |cluster| {
        let mut rig = Rig::new(cluster)?;
        let create = |name: &str| CreateTopicRequest {
            name: name.to_owned(),
            partitions: Some(1),
            replication_factor: Some(1),
            settings: std::collections::BTreeMap::new(),
            validate_only: false,
            timeout_ms: 10_000,
        };
        rig.refused(&create("__consumer_offsets"), ErrorCode::InvalidTopicName)?;
        let mine = rig.ask(&create("__mine"))??;
        let mine = TopicPartition { topic_id: mine.id, partition: 0 };
        rig.raw.produce(mine, &batch(&[b"x"]))??;
        let find = FindCoordinatorRequest {
            kind: CoordinatorKind::Group,
            key: "billing".to_owned(),
            timeout_ms: 10_000,
        };
        let groups = rig.ask(&find)??.partition;
        let refused = rig.raw.produce(groups, &batch(&[b"x"]))?;
        let code = refused.as_ref().err().map(|failure| failure.code);
        ensure!(code == Some(ErrorCode::InvalidTopicName), "{refused:?}");
        Ok(())
    })
}

#[test]
fn a_broker_that_is_not_the_coordinator_refuses_group_requests() -> Result<()> {
    cluster::with(ClusterConfig::nodes(3), |cluster| {
        let find = FindCoordinatorRequest {
            kind: CoordinatorKind::Group,
            key: "billing".to_owned(),
            timeout_ms: 30_000,
        };
        let mut raw = Raw::open(cluster.broker(1)?)?;
        let found = raw.call(&find, &[])?.0?;
        let other = cluster.ids().into_iter().find(|id| *id != found.broker);
        let other = cluster.broker(other.unwrap_or(1))?;
        let refused = Raw::open(other)?.call(&heartbeat("a", 1), &[])?.0;
        let code = refused.as_ref().err().map(|failure| failure.code);
        ensure!(code == Some(ErrorCode::NotCoordinator), "{refused:?}");
        Ok(())
    })
}
