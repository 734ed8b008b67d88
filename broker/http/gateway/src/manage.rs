//! Topics and groups.

use std::time::Duration;

use tidemark_client::{AdminError, NewTopic, OffsetSpec, TopicChanges};
use tidemark_protocol::{
    ErrorCode, is_internal_topic,
    messages::{GroupState, Operation, ResourceKind, TopicMetadata},
};

use crate::{
    ApiError, Call,
    describe::{author, known_offsets, state_name, topic_names},
    messages::{
        AlterTopicRequest, CreateTopicRequest, Empty, Group, GroupList, GroupOffset, Member, Name,
        Partition, SeekGroupRequest, Topic, TopicList, TopicPartition,
    },
    read::{Start, parse_point},
};

/// A description does not wait longer for the offsets of a partition without a leader.
const OFFSETS_TIMEOUT: Duration = Duration::from_secs(2);

impl Call {
    pub(crate) async fn list_topics(self, Empty {}: Empty) -> Result<TopicList, ApiError> {
        let topics = self.admin().await?.list_topics().await?.into_iter();
        let topics = topics.filter(|topic| !is_internal_topic(&topic.name));
        Ok(TopicList { topics: topics.map(|topic| summary(&topic)).collect() })
    }

    pub(crate) async fn describe_topic(self, Name { name }: Name) -> Result<Topic, ApiError> {
        self.caller.require(Operation::Describe, ResourceKind::Topic, &name)?;
        let admin = self.admin().await?;
        let found = admin.newest_metadata(Some(vec![name.clone()])).await?.topics.pop();
        let found = found.ok_or_else(|| ApiError::unknown_topic(&name))?;
        let admin = admin.with_timeout(OFFSETS_TIMEOUT);
        let offsets =
            async |spec| known_offsets(&admin, &found, spec).await.unwrap_or_default().into_iter();
        let (mut starts, mut ends) =
            tokio::join!(offsets(OffsetSpec::Earliest), offsets(OffsetSpec::Latest));
        let topic = summary(&found);
        let partitions = (0..).zip(found.partitions).map(|(partition, it)| Partition {
            partition,
            leader: it.leader,
            replicas: it.replicas,
            isr: it.isr,
            start_offset: starts.next().flatten(),
            end_offset: ends.next().flatten(),
        });
        Ok(Topic { partitions: partitions.collect(), ..topic })
    }

    pub(crate) async fn create_topic(self, request: CreateTopicRequest) -> Result<Topic, ApiError> {
        let CreateTopicRequest { name, partition_count, replication_factor, settings } = request;
        let replication_factor = replication_factor.map(|it| u16::try_from(it).unwrap_or(u16::MAX));
        let topic = NewTopic {
            partitions: partition_count,
            replication_factor,
            settings,
            ..NewTopic::new(&name)
        };
        let created = self.admin().await?.create_topic(topic).await.map_err(change_failed)?;
        Ok(Topic {
            name,
            partition_count: created.partitions,
            replication_factor: created.replication_factor.into(),
            settings: created.settings,
            partitions: Vec::new(),
        })
    }

    pub(crate) async fn alter_topic(self, request: AlterTopicRequest) -> Result<Topic, ApiError> {
        let (AlterTopicRequest { name, partition_count, settings, unset }, admin) =
            (request, self.admin().await?);
        let current = self.clone().describe_topic(Name { name: name.clone() }).await?;
        let partition_count = partition_count.filter(|count| *count != current.partition_count);
        if let Some(count) = partition_count {
            // So that a wrong count changes nothing.
            admin.add_partitions(&name, count, true).await?;
        }
        if !settings.is_empty() || !unset.is_empty() {
            let changes = TopicChanges { set: settings, unset, validate_only: false };
            admin.alter_topic(&name, changes).await.map_err(change_failed)?;
        }
        if let Some(count) = partition_count {
            admin.add_partitions(&name, count, false).await.map_err(change_failed)?;
        }
        self.describe_topic(Name { name }).await
    }

    pub(crate) async fn delete_topic(self, Name { name }: Name) -> Result<Empty, ApiError> {
        self.admin().await?.delete_topic(&name, None).await.map_err(change_failed)?;
        Ok(Empty {})
    }

    pub(crate) async fn list_groups(self, Empty {}: Empty) -> Result<GroupList, ApiError> {
        let listed = self.admin().await?.list_groups().await?;
        if !listed.unavailable.is_empty() || !listed.unreachable.is_empty() {
            let message = "a group coordinator is unavailable, so the list would be incomplete";
            return Err(ApiError::new(ErrorCode::NotReady, message));
        }
        let groups = listed.groups.into_iter();
        let groups = groups.map(|it| Group {
            name: it.group,
            state: shown_state(it.state, it.members),
            member_count: it.members,
            ..Group::default()
        });
        Ok(GroupList { groups: groups.collect() })
    }

    pub(crate) async fn describe_group(self, Name { name }: Name) -> Result<Group, ApiError> {
        let admin = self.admin().await?;
        let (group, lags) = (admin.describe_group(&name).await?, admin.group_lag(&name).await?);
        let assigned = group.members.iter().flat_map(|member| &member.assigned);
        let partitions = assigned.chain(lags.iter().map(|it| &it.partition)).copied().collect();
        let names = topic_names(&admin, partitions).await?;
        let named = |it: &tidemark_protocol::TopicPartition| {
            Some(TopicPartition {
                topic: names.get(&it.topic_id)?.to_string(),
                partition: it.partition,
            })
        };
        let members = group.members.into_iter().map(|it| Member {
            partitions: it.assigned.iter().filter_map(named).collect(),
            id: it.member,
            instance: it.instance,
            client_id: it.client_id,
        });
        let members: Vec<_> = members.collect();
        let partial = lags.iter().any(|it| it.lag.is_err() || named(&it.partition).is_none());
        let offsets = lags.into_iter().filter_map(|it| {
            let (TopicPartition { topic, partition }, lag) = (named(&it.partition)?, it.lag.ok());
            let (end_offset, lag) = lag.map(|lag| (lag.high_watermark, lag.records)).unzip();
            Some(GroupOffset { topic, partition, committed: it.committed, end_offset, lag })
        });
        let member_count = members.len().try_into().unwrap_or(u32::MAX);
        Ok(Group {
            name,
            state: shown_state(group.state, member_count),
            member_count,
            members,
            offsets: offsets.collect(),
            partial,
        })
    }

    pub(crate) async fn seek_group(self, request: SeekGroupRequest) -> Result<Group, ApiError> {
        let (SeekGroupRequest { name, topic, partitions, to }, admin) =
            (request, self.admin().await?);
        parse_point(&to)?;
        self.caller.require(Operation::Read, ResourceKind::Topic, &topic)?;
        let start = Start { topics: vec![topic], partitions, from: to, ..Start::default() };
        let cursor = start.resolve(&admin).await?;
        let offsets = cursor
            .offsets
            .iter()
            .map(|((topic, it), next)| ((cursor.topics[topic], *it).into(), *next));
        let offsets: Vec<_> = offsets.collect();
        let user = self.caller.principal().map_or("", |principal| &principal.user);
        let author = author(user, "API");
        admin
            .seek_group(&name, author.trim_start(), offsets, false)
            .await
            .map_err(change_failed)?;
        self.describe_group(Name { name }).await
    }

    pub(crate) async fn delete_group(self, Name { name }: Name) -> Result<Empty, ApiError> {
        self.admin().await?.delete_group(&name).await.map_err(change_failed)?;
        Ok(Empty {})
    }
}

fn change_failed(error: AdminError) -> ApiError {
    let may_be_written = error.is_indeterminate();
    let mut error = ApiError::from(error);
    error.may_be_written = may_be_written;
    error
}

fn summary(topic: &TopicMetadata) -> Topic {
    let count = |count: usize| count.try_into().unwrap_or(u32::MAX);
    Topic {
        name: topic.name.clone(),
        partition_count: count(topic.partitions.len()),
        replication_factor: count(topic.partitions.first().map_or(0, |first| first.replicas.len())),
        settings: topic.settings.clone(),
        partitions: Vec::new(),
    }
}

/// For Kafka's tools, the coordinator does not count the member that stands for HTTP and gRPC workers.
fn shown_state(state: GroupState, member_count: u32) -> String {
    let has_only_workers = state == GroupState::Empty && member_count > 0;
    state_name(if has_only_workers { GroupState::Stable } else { state }).to_owned()
}
