//! Administration of consumer groups. Each call goes to the group's coordinator.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, PoisonError},
};

use tidemark_protocol::{
    BrokerId, Failure, Offset, TopicId, TopicPartition,
    api::Request,
    messages::{
        CommitOffsetsRequest, CoordinatorKind, DeleteGroupRequest, DeleteOffsetsRequest,
        DescribeGroupRequest, DescribeGroupResponse, DescribeLagRequest, DescribeTasksRequest,
        DescribeTasksResponse, DescribeThrottlingRequest, FetchOffsetsRequest, FetchedOffset,
        GroupLag, GroupListing, GroupMember, GroupSeek, ListGroupsRequest, MetadataRequest,
        OffsetToCommit, RemoveMemberRequest, SeekGroupRequest, SeekHistoryRequest, SeekTarget,
        UnavailableGroups, UndoSeekRequest,
    },
};

use super::{Admin, without_coordinator};
use crate::{
    cluster::{Retry, Target},
    coordinator::Coordinator,
    error::AdminError,
};

/// The internal topic whose partitions' leaders coordinate the groups.
const TOPIC: &str = tidemark_protocol::ids::GROUPS_TOPIC;

/// The names of the groups that each broker has listed.
type ListedBy = BTreeMap<BrokerId, Vec<String>>;

/// The groups of a cluster.
#[derive(Clone, Debug, Default)]
pub struct GroupList {
    /// Sorted by name.
    pub groups: Vec<GroupListing>,
    /// Coordinators that could not list their groups. Unless this is empty, groups may be missing.
    pub unavailable: Vec<UnavailableGroups>,
    /// Brokers that did not answer, and why. Unless this is empty, groups may be missing.
    pub unreachable: Vec<(u32, AdminError)>,
}

impl Admin {
    /// Lists all groups. Waits up to two seconds for coordinators that are loading, as after a
    /// start. If some do not answer, the list is incomplete and says so.
    pub async fn list_groups(&self) -> Result<GroupList, AdminError> {
        Ok(self.list_groups_by_broker().await?.0)
    }

    pub(super) async fn list_groups_by_broker(&self) -> Result<(GroupList, ListedBy), AdminError> {
        let is_loading = |(list, _): &(GroupList, ListedBy)| {
            list.unavailable.iter().any(|one| one.failure.code.is_retriable())
        };
        self.when_loaded(Self::groups_listed_now, is_loading).await
    }

    async fn groups_listed_now(self) -> Result<(GroupList, ListedBy), AdminError> {
        let mut listed_by = ListedBy::new();
        let (mut list, mut answered) = (GroupList::default(), BTreeSet::new());
        let call = &self;
        let ask = |id| async move { call.read(&Target::Broker(id), &ListGroupsRequest {}).await };
        let (topics, answers) = self.ask_all_with_topics(vec![TOPIC.to_owned()], ask).await?;
        for (broker, answer) in answers {
            match answer {
                Ok(mut answer) => {
                    listed_by
                        .insert(broker, answer.groups.iter().map(|it| it.group.clone()).collect());
                    list.groups.append(&mut answer.groups);
                    list.unavailable.append(&mut answer.unavailable);
                    answered.extend(answer.partitions);
                }
                Err(error) => list.unreachable.push((broker, error)),
            }
        }
        answered.extend(list.unavailable.iter().map(|one| one.partition.partition));
        let missing = without_coordinator(topics.first(), &answered);
        let missing = missing.map(|(partition, failure)| UnavailableGroups { partition, failure });
        list.unavailable.extend(missing);
        list.groups.sort_by(|left, right| left.group.cmp(&right.group));
        // A group whose coordinator changed meanwhile may be listed twice.
        list.groups.dedup_by(|left, right| left.group == right.group);
        Ok((list, listed_by))
    }

    /// Describes a group: state, members, assignment.
    pub async fn describe_group(&self, group: &str) -> Result<DescribeGroupResponse, AdminError> {
        let request = DescribeGroupRequest { group: group.to_owned() };
        self.ask_group(group, &request, Retry::Read).await
    }

    /// For each member whose fetches a broker has recently throttled, its quota in bytes per second. A broker that does
    /// not respond is left out.
    pub async fn throttled_members(
        &self,
        group: &DescribeGroupResponse,
    ) -> Result<Vec<Option<u64>>, AdminError> {
        let clients =
            group.members.iter().map(|member| (member.client_id.clone(), member.host.clone()));
        let request =
            DescribeThrottlingRequest { group: group.group.clone(), clients: clients.collect() };
        let mut rates = vec![None; group.members.len()];
        for response in
            self.ask_all(&request).await?.into_iter().filter_map(|(_, outcome)| outcome.ok())
        {
            for (known, rate) in rates.iter_mut().zip(response.rates) {
                *known = known.or(rate);
            }
        }
        Ok(rates)
    }

    /// The tasks of a Streams group, and why it is not ready.
    pub async fn describe_tasks(&self, group: &str) -> Result<DescribeTasksResponse, AdminError> {
        let mut request = DescribeTasksRequest::default();
        group.clone_into(&mut request.group);
        self.ask_group(group, &request, Retry::Read).await
    }

    /// Returns a group's lag, in records, for every partition of the topics that it reads or has
    /// committed an offset for.
    pub async fn group_lag(&self, group: &str) -> Result<Vec<GroupLag>, AdminError> {
        let request = DescribeLagRequest { group: group.to_owned(), timeout_ms: self.timeout_ms() };
        Ok(self.ask_group(group, &request, Retry::Read).await?.partitions)
    }

    /// Returns a group's committed offsets for these partitions; `None`: all that it has.
    ///
    /// Use this to inspect a group. To start reading from the offsets, use
    /// [`Self::stable_offsets`].
    pub async fn fetch_offsets(
        &self,
        group: &str,
        partitions: Option<Vec<TopicPartition>>,
    ) -> Result<Vec<FetchedOffset>, AdminError> {
        self.ask_offsets(group, partitions, false).await
    }

    /// Returns committed offsets to start reading from. Unlike [`Self::fetch_offsets`], it never
    /// returns those of a coordinator that was replaced without knowing it.
    ///
    /// A partition fails with `UnstableOffset` while an open transaction has an offset for it.
    pub async fn stable_offsets(
        &self,
        group: &str,
        partitions: Vec<TopicPartition>,
    ) -> Result<Vec<FetchedOffset>, AdminError> {
        self.ask_offsets(group, Some(partitions), true).await
    }

    async fn ask_offsets(
        &self,
        group: &str,
        partitions: Option<Vec<TopicPartition>>,
        require_stable: bool,
    ) -> Result<Vec<FetchedOffset>, AdminError> {
        let request = FetchOffsetsRequest {
            group: group.to_owned(),
            member: None,
            partitions,
            require_stable,
            with_negative: false,
        };
        Ok(self.ask_group(group, &request, Retry::Read).await?.partitions)
    }

    /// Commits offsets for a group without members. Returns the outcomes in the order of `offsets`.
    pub async fn commit_offsets(
        &self,
        group: &str,
        offsets: Vec<OffsetToCommit>,
    ) -> Result<Vec<Result<(), Failure>>, AdminError> {
        self.commit_offsets_as(group, None, offsets).await
    }

    /// Like [`Self::commit_offsets`], on behalf of a member that runs elsewhere. The group accepts its
    /// current or previous epoch, for the partitions that it holds.
    pub async fn commit_offsets_as(
        &self,
        group: &str,
        member: Option<GroupMember>,
        offsets: Vec<OffsetToCommit>,
    ) -> Result<Vec<Result<(), Failure>>, AdminError> {
        let timeout_ms = self.timeout_ms();
        let request = CommitOffsetsRequest { group: group.to_owned(), member, offsets, timeout_ms };
        Ok(self.ask_group(group, &request, Retry::Idempotent).await?.partitions)
    }

    /// Sets committed offsets of a group without members, and returns what changed. With `dry_run`
    /// nothing changes, and the answer is what would.
    ///
    /// `by` is recorded in the group's history as the author of the change.
    pub async fn seek_group(
        &self,
        group: &str,
        by: &str,
        offsets: impl IntoIterator<Item = (TopicPartition, Offset)>,
        dry_run: bool,
    ) -> Result<GroupSeek, AdminError> {
        let target = |(partition, offset)| SeekTarget { partition, offset };
        let request = SeekGroupRequest {
            group: group.to_owned(),
            by: by.to_owned(),
            offsets: offsets.into_iter().map(target).collect(),
            dry_run,
            timeout_ms: self.timeout_ms(),
        };
        let retry = if dry_run { Retry::Read } else { Retry::UnlessDone };
        Ok(self.ask_group(group, &request, retry).await?.seek)
    }

    /// Reverts a change made by [`Self::seek_group`]: the one with this `id`, or the last one.
    /// Returns what changed, or with `dry_run` what would.
    pub async fn undo_seek(
        &self,
        group: &str,
        by: &str,
        id: Option<u64>,
        dry_run: bool,
    ) -> Result<GroupSeek, AdminError> {
        let (timeout_ms, by) = (self.timeout_ms(), by.to_owned());
        let request = UndoSeekRequest { group: group.to_owned(), by, id, dry_run, timeout_ms };
        let retry = if dry_run { Retry::Read } else { Retry::UnlessDone };
        Ok(self.ask_group(group, &request, retry).await?.seek)
    }

    /// Lists the changes made by [`Self::seek_group`] and [`Self::undo_seek`] that the group still
    /// remembers, oldest first.
    pub async fn seek_history(&self, group: &str) -> Result<Vec<GroupSeek>, AdminError> {
        let request = SeekHistoryRequest { group: group.to_owned() };
        Ok(self.ask_group(group, &request, Retry::Read).await?.seeks)
    }

    /// Removes committed offsets. Returns the outcomes in the order of `partitions`.
    pub async fn delete_offsets(
        &self,
        group: &str,
        partitions: Vec<TopicPartition>,
    ) -> Result<Vec<Result<(), Failure>>, AdminError> {
        let timeout_ms = self.timeout_ms();
        let request = DeleteOffsetsRequest { group: group.to_owned(), partitions, timeout_ms };
        Ok(self.ask_group(group, &request, Retry::Idempotent).await?.partitions)
    }

    /// Deletes a group without members, and its committed offsets.
    pub async fn delete_group(&self, group: &str) -> Result<(), AdminError> {
        let request = DeleteGroupRequest { group: group.to_owned(), timeout_ms: self.timeout_ms() };
        self.ask_group(group, &request, Retry::UnlessDone).await.map(drop)
    }

    /// Removes a member from its group. `name` is the member's id, or with `is_instance` the
    /// instance name of a static member.
    pub async fn remove_member(
        &self,
        group: &str,
        name: &str,
        is_instance: bool,
    ) -> Result<(), AdminError> {
        let request = RemoveMemberRequest {
            group: group.to_owned(),
            name: name.to_owned(),
            is_instance,
            timeout_ms: self.timeout_ms(),
        };
        self.ask_group(group, &request, Retry::UnlessDone).await.map(drop)
    }

    /// Returns the names of topics. Ids of topics that do not exist are missing from the map.
    pub async fn topic_names(
        &self,
        ids: impl IntoIterator<Item = TopicId>,
    ) -> Result<BTreeMap<TopicId, Arc<str>>, AdminError> {
        let topic_ids: Vec<_> = ids.into_iter().collect();
        let request = MetadataRequest::by_id(topic_ids);
        let answer = self.read_metadata(&Target::Any, request).await?;
        let named = answer.topics.iter().map(|topic| (topic.id, topic.name.as_str().into()));
        let names = named.collect();
        self.cluster.update_metadata(answer, &[]);
        Ok(names)
    }

    async fn ask_group<R: Request>(
        &self,
        group: &str,
        request: &R,
        retry: Retry,
    ) -> Result<R::Response, AdminError> {
        Ok(self.coordinator_of(group).ask(request, retry, self.deadline()).await?)
    }

    pub(super) fn coordinator_of(&self, group: &str) -> Arc<Coordinator> {
        let mut last = self.coordinator.lock().unwrap_or_else(PoisonError::into_inner);
        match &*last {
            Some(known) if known.key() == group => {
                known.forget_if_idle();
                known.clone()
            }
            _ => {
                let new = Arc::new(Coordinator::new(
                    self.cluster.clone(),
                    CoordinatorKind::Group,
                    group.into(),
                ));
                last.insert(new).clone()
            }
        }
    }
}
