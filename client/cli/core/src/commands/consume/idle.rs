//! Reports why a group member is reading none or only some of its partitions, and detects when such
//! a member has finished.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use tidemark_client::{Admin, GroupConsumer};
use tidemark_protocol::{Offset, TopicId, TopicPartition, messages::GroupLag};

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
    topics: BTreeSet<TopicId>,
    /// Since when the member waits.
    since: Option<Instant>,
    reported: Option<Reason>,
    /// Where each partition ended when it was first checked.
    ends: BTreeMap<TopicPartition, Offset>,
}

impl Idle {
    pub(super) fn new(admin: Admin, group: &str, topics: BTreeSet<TopicId>) -> Self {
        let group = group.to_owned();
        Self { admin, group, topics, since: None, reported: None, ends: BTreeMap::new() }
    }

    /// Reports once what the member waits for. Returns whether it has nothing to read because other
    /// members have all partitions.
    pub(super) async fn check(&mut self, member: &GroupConsumer) -> bool {
        if !member.assignment().is_empty() && member.has_begun() {
            (self.since, self.reported) = (None, None);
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

    /// A failure counts as no; the next poll asks again.
    async fn others_read(&self, member: &GroupConsumer) -> bool {
        self.admin.describe_group(&self.group).await.is_ok_and(|described| {
            let mut others = described.members.iter().filter(|it| it.member != member.member_id());
            others.any(|other| !other.assigned.is_empty())
        })
    }

    /// Whether the group has read all records that existed when this was first called.
    pub(super) async fn is_at_end(&mut self) -> Result<bool, CliError> {
        match self.admin.group_lag(&self.group).await {
            Ok(lags) => {
                let ours = lags.iter().filter(|lag| self.topics.contains(&lag.partition.topic_id));
                // No short circuit: every partition's end must be recorded.
                Ok(ours.filter(|lag| !is_read(lag, &mut self.ends)).count() == 0)
            }
            Err(error) if error.is_retriable() => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

fn is_read(lag: &GroupLag, ends: &mut BTreeMap<TopicPartition, Offset>) -> bool {
    let Ok(known) = &lag.lag else { return false };
    let end = *ends.entry(lag.partition).or_insert(known.high_watermark);
    known.records == 0 || lag.committed.is_some_and(|committed| committed >= end)
}
