//! Reports why a group member is reading none or only some of its partitions, and detects when such
//! a member has finished.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use tidemark_client::{Admin, AdminError, GroupConsumer, OffsetSpec};
use tidemark_protocol::{Offset, TopicId, TopicPartition, messages::GroupLag};

use super::outages::Outage;
use crate::{exit::CliError, format::output};

/// How long the member may wait for partitions before the reason is reported.
const REPORT_AFTER: Duration = Duration::from_secs(2);

/// Why a member waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    /// Other members have all partitions.
    Others,
    /// The start of some of its partitions is not known yet.
    UnknownStart,
}

/// Watches a member from one poll to the next.
pub(super) struct Idle {
    admin: Admin,
    group: String,
    topics: BTreeMap<TopicId, String>,
    /// Since when the member waits.
    since: Option<Instant>,
    reported: Option<Reason>,
    coordinator_outage: Option<Outage>,
    /// Where each partition ended when it was first checked.
    ends: BTreeMap<TopicPartition, Offset>,
}

impl Idle {
    /// `admin` has the member's isolation.
    pub(super) fn new(admin: Admin, group: &str, topics: BTreeMap<TopicId, String>) -> Self {
        let group = group.to_owned();
        Self {
            admin,
            group,
            topics,
            since: None,
            reported: None,
            coordinator_outage: None,
            ends: BTreeMap::new(),
        }
    }

    /// Reports once what the member waits for. Returns whether it has nothing to read because other
    /// members have all partitions.
    pub(super) async fn check(&mut self, member: &GroupConsumer) -> bool {
        if !member.assignment().is_empty() && member.has_begun() {
            (self.since, self.reported, self.coordinator_outage) = (None, None, None);
            self.ends.clear();
            return false;
        }
        if self.since.get_or_insert_with(Instant::now).elapsed() < REPORT_AFTER {
            return false;
        }
        let reason = if !member.has_begun() {
            Reason::UnknownStart
        } else if self.reported == Some(Reason::Others) || self.others_read(member).await {
            Reason::Others
        } else {
            return false;
        };
        if self.reported.replace(reason) != Some(reason) {
            let group = &self.group;
            match reason {
                Reason::Others => output::note(format_args!(
                    "waiting: other members of group `{group}` hold all partitions; `tidemark \
                     group describe {group}` shows them"
                )),
                Reason::UnknownStart => output::note(
                    "waiting: some partitions have no leader, or an open transaction contains offsets for them; see `tidemark cluster health` and `tidemark txn list`",
                ),
            }
        }
        reason == Reason::Others
    }

    /// Set while the member waits for partitions, and the coordinator does not answer.
    pub(super) fn coordinator_outage(&self) -> Option<&Outage> {
        self.coordinator_outage.as_ref()
    }

    /// A failure counts as no; the next poll asks again.
    async fn others_read(&mut self, member: &GroupConsumer) -> bool {
        let since = self.coordinator_outage.take().map_or_else(Instant::now, |outage| outage.since);
        let described = self.admin.describe_group(&self.group).await;
        let cause = described.as_ref().err().filter(|error| error.is_retriable()).cloned();
        self.coordinator_outage = cause.map(|cause| Outage { since, cause });
        described.is_ok_and(|described| {
            let mut others = described.members.iter().filter(|it| it.member != member.member_id());
            others.any(|other| !other.assigned.is_empty())
        })
    }

    /// Whether the group has read all records that existed when this was first called.
    pub(super) async fn is_at_end(&mut self) -> Result<bool, CliError> {
        match self.has_read_all().await {
            Err(error) if error.is_retriable() => Ok(false),
            outcome => Ok(outcome?),
        }
    }

    async fn has_read_all(&mut self) -> Result<bool, AdminError> {
        let mut lags = self.admin.group_lag(&self.group).await?;
        lags.retain(|lag| self.topics.contains_key(&lag.partition.topic_id));
        let new: Vec<_> =
            lags.iter().map(|lag| lag.partition).filter(|it| !self.ends.contains_key(it)).collect();
        let question =
            |it: &TopicPartition| (&self.topics[&it.topic_id], it.partition, OffsetSpec::Latest);
        let ends = self.admin.list_offsets(&new.iter().map(question).collect::<Vec<_>>()).await?;
        let known = new.into_iter().zip(ends).filter_map(|(it, end)| Some((it, end.ok()?.offset)));
        self.ends.extend(known);
        Ok(lags
            .iter()
            .all(|lag| self.ends.get(&lag.partition).is_some_and(|end| is_read(lag, *end))))
    }
}

fn is_read(lag: &GroupLag, end: Offset) -> bool {
    lag.lag.as_ref().is_ok_and(|known| {
        known.records == 0 || lag.committed.unwrap_or(0).max(known.log_start_offset) >= end
    })
}
