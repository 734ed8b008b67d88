//! Says why a group is behind, for the command line and the console.
//!
//! Invariant: a cause is named only if the brokers show it. What cannot be asked, for lack of a right, of time or of a
//! newer broker, is left out, and never fails the report of the lag.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::Serialize;
use tidemark_client::{Admin, Isolation, OffsetSpec};
use tidemark_protocol::{
    Offset, TimestampMs, TopicPartition,
    messages::{DescribeGroupResponse, GroupLag, PartitionLag},
    quantity::{bytes, counted},
    queue::SHARE,
};

use crate::durations::duration;

/// Consumers commit every 5 s by default.
const COMMIT_AGE_MS_MAX: u64 = 60_000;
/// Transactions that are shorter are the normal work of a producer.
const TRANSACTION_AGE_MS_MIN: u64 = 5_000;
/// A transaction's start is the latest timestamp in its first batch.
const BATCH_SPAN_MS: TimestampMs = 1_000;
const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    OpenTransaction,
    Quota,
    NoMember,
    NoRecentCommit,
    MissingTopic,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Cause {
    pub kind: Kind,
    pub text: String,
    /// The command or the runbook that helps.
    pub help: String,
}

/// What the brokers know of a group's unread records.
#[derive(Debug, Default)]
struct Facts {
    /// The partitions that have unread records, with the age of the oldest.
    unread_ms: BTreeMap<TopicPartition, u64>,
    /// The partitions with unread records in which the group has read everything before an open
    /// transaction.
    held: BTreeMap<TopicPartition, Transaction>,
    /// For each member, the quota that has throttled it.
    throttled: Vec<Option<u64>>,
    /// The time since the last commit in each partition that has one. `None`: unknown, or the group commits no offsets.
    commit_ages_ms: Option<BTreeMap<TopicPartition, u64>>,
}

#[derive(Debug)]
struct Transaction {
    id: Option<String>,
    age_ms: u64,
}

/// Finds the causes of a group's lag.
pub async fn find(admin: &Admin, group: &DescribeGroupResponse, lags: &[GroupLag]) -> Vec<Cause> {
    let admin = admin.clone().with_timeout(TIMEOUT);
    let behind = lags.iter().filter_map(|it| Some((it.partition, *it.lag.as_ref().ok()?)));
    let behind: BTreeMap<_, _> = behind.filter(|(_, lag)| lag.records > 0).collect();
    let unread_ms = behind.iter().map(|(id, lag)| (*id, lag.age_ms)).collect();
    let mut facts = Facts { unread_ms, ..Facts::default() };
    if !behind.is_empty() && !group.members.is_empty() {
        let (held, throttled, commit_ages_ms) = tokio::join!(
            held(&admin, &behind),
            admin.throttled_members(group),
            commit_ages_ms(&admin, group),
        );
        facts.held = held.unwrap_or_default();
        facts.throttled = throttled.unwrap_or_default();
        facts.commit_ages_ms = commit_ages_ms;
    }
    judge(group, &facts)
}

fn age_ms(at_ms: TimestampMs) -> u64 {
    u64::try_from(jiff::Timestamp::now().as_millisecond().saturating_sub(at_ms)).unwrap_or(0)
}

async fn commit_ages_ms(
    admin: &Admin,
    group: &DescribeGroupResponse,
) -> Option<BTreeMap<TopicPartition, u64>> {
    if !group.is_classic && group.protocol.as_deref() == Some(SHARE) {
        return None;
    }
    let offsets = admin.fetch_offsets(&group.group, None).await.ok()?.into_iter();
    Some(
        offsets
            .filter_map(|fetched| {
                Some((fetched.partition, age_ms(fetched.outcome.ok()??.committed_ms)))
            })
            .collect(),
    )
}

async fn held(
    admin: &Admin,
    behind: &BTreeMap<TopicPartition, PartitionLag>,
) -> Option<BTreeMap<TopicPartition, Transaction>> {
    let mut open = admin.open_transactions().await.ok()?.transactions;
    open.retain(|transaction| {
        behind.contains_key(&transaction.partition)
            && age_ms(transaction.started_ms) >= TRANSACTION_AGE_MS_MIN
    });
    if open.is_empty() {
        return None;
    }
    // The oldest of a partition comes last, and stays.
    open.sort_by_key(|it| std::cmp::Reverse(it.started_ms));
    let open: BTreeMap<_, _> = open.into_iter().map(|it| (it.partition, it)).collect();
    let names = admin.topic_names(open.keys().map(|id| id.topic_id)).await.ok()?;
    let question =
        |id: &TopicPartition| Some((names.get(&id.topic_id)?, id.partition, OffsetSpec::Latest));
    let questions = open.keys().map(question).collect::<Option<Vec<_>>>()?;
    let committed_view = admin.clone().with_isolation(Isolation::ReadCommitted);
    let (stable, listed) =
        tokio::join!(committed_view.list_offsets(&questions), admin.list_transactions());
    let listed = listed.map_or_default(|list| list.transactions).into_iter();
    let ids: BTreeMap<_, _> = listed
        .map(|transaction| (transaction.producer.producer_id, transaction.transactional_id))
        .collect();
    let held = open.into_iter().zip(stable.ok()?).filter_map(|((partition, open), stable)| {
        let lag = &behind[&partition];
        let id = ids.get(&open.producer.producer_id).cloned();
        let is_next = is_next(lag, stable.ok()?.offset, open.started_ms);
        is_next.then(|| (partition, Transaction { id, age_ms: age_ms(open.started_ms) }))
    });
    Some(held.collect())
}

/// Whether the first unread record belongs to the transaction that begins at `stable`. A group's offset is often that of
/// an earlier transaction's marker, so the record's time decides then.
fn is_next(lag: &PartitionLag, stable: Offset, started_ms: TimestampMs) -> bool {
    let next = lag.high_watermark.saturating_sub(lag.records);
    let is_as_young = |unread_ms| unread_ms >= started_ms.saturating_sub(BATCH_SPAN_MS);
    let may_follow_marker = (lag.log_start_offset + 1..stable).contains(&next);
    next == stable || (may_follow_marker && lag.first_unread_ms.is_some_and(is_as_young))
}

fn judge(group: &DescribeGroupResponse, facts: &Facts) -> Vec<Cause> {
    let span = |ms| duration(Duration::from_millis(ms));
    let cause = |kind, text, help: &str| Cause { kind, text, help: help.to_owned() };
    let mut causes = Vec::new();
    let missing: BTreeSet<_> =
        group.members.iter().flat_map(|member| &member.missing_topics).collect();
    for topic in missing {
        let text = format!("a member subscribes to the missing topic {topic:?}");
        causes.push(cause(
            Kind::MissingTopic,
            text,
            "correct the name, or run `tidemark topic create`",
        ));
    }
    if facts.unread_ms.is_empty() {
        return causes;
    }
    if group.members.is_empty() {
        let help = "start its consumers; `tidemark group describe` shows why the last ones left";
        causes.push(cause(Kind::NoMember, "the group has no member".to_owned(), help));
        return causes;
    }
    if let Some(Transaction { id, age_ms }) = facts.held.values().max_by_key(|it| it.age_ms) {
        let name = id
            .as_ref()
            .map_or_else(|| "a transaction".to_owned(), |id| format!("transaction {id:?}"));
        let partitions = counted(facts.held.len() as u64, "partition");
        let text = format!("it waits in {partitions} behind {name}, open for {}", span(*age_ms));
        let help = "`tidemark txn list` shows open transactions, and `tidemark txn abort` ends one";
        causes.push(cause(Kind::OpenTransaction, text, help));
    }
    let throttled = group.members.iter().zip(&facts.throttled);
    let throttled: BTreeSet<_> =
        throttled.filter_map(|(member, rate)| Some((&member.client_id, (*rate)?))).collect();
    for (client, rate) in &throttled {
        let text = format!(
            "client {client:?} is throttled by a quota of {}/s for each broker",
            bytes(*rate)
        );
        causes.push(cause(
            Kind::Quota,
            text,
            "`tidemark quota list` shows the quota, and `tidemark quota set` raises it",
        ));
    }
    if let Some(commit_ages_ms) = facts.commit_ages_ms.as_ref().filter(|_| throttled.is_empty()) {
        let unexplained = facts.unread_ms.iter().filter(|(id, _)| !facts.held.contains_key(id));
        // A quiet partition needs no commit until it gets a record.
        let idle = unexplained
            .map(|(id, unread_ms)| *commit_ages_ms.get(id).unwrap_or(unread_ms).min(unread_ms));
        let idle: Vec<_> = idle.filter(|idle_ms| *idle_ms > COMMIT_AGE_MS_MAX).collect();
        if let Some(longest_ms) = idle.iter().max() {
            let partitions = counted(idle.len() as u64, "partition");
            let text = format!(
                "no commit in {partitions} whose records have waited for {}",
                span(*longest_ms)
            );
            causes.push(cause(
                Kind::NoRecentCommit,
                text,
                "a member may be stuck; see the runbook `member-stuck.md`",
            ));
        }
    }
    causes
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::{
        TopicId,
        messages::{GroupState, MemberDescription, MemberState},
    };

    use super::*;

    const ID: TopicPartition = TopicPartition { topic_id: TopicId::ZERO, partition: 0 };
    const LONG_MS: u64 = 10 * COMMIT_AGE_MS_MAX;

    #[test]
    fn markers_before_a_transaction_do_not_hide_it() {
        let lag = |records, unread_ms| PartitionLag {
            log_start_offset: 0,
            high_watermark: 100,
            records,
            bytes: 0,
            first_unread_ms: Some(unread_ms),
            age_ms: 0,
            deleted_in_ms: None,
            lost_records: 0,
        };
        let cases =
            [lag(10, 0), lag(12, 50_000), lag(12, 10_000), lag(5, 60_000), lag(100, 50_000)];
        assert_eq!(cases.map(|lag| is_next(&lag, 90, 50_000)), [true, true, false, false, false]);
    }

    /// For a group with a member for each list of missing topics.
    fn kinds(members: &[&[&str]], facts: &Facts) -> Vec<Kind> {
        let member = |missing: &&[&str]| MemberDescription {
            member: "m".to_owned(),
            instance: None,
            client_id: "app".to_owned(),
            host: "10.0.0.1".to_owned(),
            epoch: 1,
            state: MemberState::Stable,
            assigned: vec![ID],
            revoking: Vec::new(),
            target: Vec::new(),
            session_left_ms: None,
            revocation_left_ms: None,
            missing_topics: missing.iter().map(|name| (*name).to_owned()).collect(),
        };
        let group = DescribeGroupResponse {
            group: "g".to_owned(),
            state: GroupState::Stable,
            is_classic: false,
            epoch: 1,
            protocol: None,
            coordinator: 1,
            members: members.iter().map(member).collect(),
            removals: Vec::new(),
        };
        judge(&group, facts).into_iter().map(|cause| cause.kind).collect()
    }

    fn waiting(unread_ms: u64, commit_age_ms: u64) -> Facts {
        let commit_ages_ms = Some([(ID, commit_age_ms)].into());
        Facts { unread_ms: [(ID, unread_ms)].into(), commit_ages_ms, ..Facts::default() }
    }

    #[test]
    fn a_group_without_a_lag_has_only_its_missing_topics() {
        assert_eq!(kinds(&[], &Facts::default()), []);
        assert_eq!(kinds(&[&["ordrs"], &["ordrs"]], &Facts::default()), [Kind::MissingTopic]);
        assert_eq!(kinds(&[], &waiting(1, 1)), [Kind::NoMember]);
    }

    #[test]
    fn a_commit_is_overdue_only_if_records_wait_and_nothing_else_explains_that() {
        assert_eq!(kinds(&[&[]], &waiting(LONG_MS, LONG_MS)), [Kind::NoRecentCommit]);
        assert_eq!(kinds(&[&[]], &waiting(LONG_MS, 1)), []);
        assert_eq!(kinds(&[&[]], &waiting(1, LONG_MS)), []);
        let held = [(ID, Transaction { id: None, age_ms: LONG_MS })].into();
        assert_eq!(
            kinds(&[&[]], &Facts { held, ..waiting(LONG_MS, LONG_MS) }),
            [Kind::OpenTransaction]
        );
        let throttled = vec![Some(1_024)];
        assert_eq!(kinds(&[&[]], &Facts { throttled, ..waiting(LONG_MS, LONG_MS) }), [Kind::Quota]);
    }
}
