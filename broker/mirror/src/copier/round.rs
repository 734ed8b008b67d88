//! One fetch from a broker of the source, and the requests that complete its response.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use tidemark_mirror_core::{
    Halt, Witness,
    kafka::{
        Fetch, FetchEach, FetchResponse, FetchSession, Fetched, Limit, ListOffsets, SourceCluster,
        Wanted, code,
    },
};
use tidemark_node::Node;
use tidemark_protocol::{Offset, TimestampMs, batch::batches, limits::BATCH_BYTES_MAX};
use tokio::time::{Instant, timeout};

use super::{
    clearance::{Passage, SourceIds},
    copy::Ticket,
    jobs::Event,
};
use crate::{
    client::Origin,
    connection::{Connection, error_name, explain},
    fetch::converted,
    leaders::Assumed,
};

/// How long records are held for their witnesses, which may wait for a quota or for memory.
const WITNESS_TIMEOUT: Duration = Duration::from_mins(1);
const WITNESS_BYTES: u32 = 8 << 20;

pub(super) struct Round {
    /// The metadata that names `broker` as the leader.
    pub(super) cluster: Arc<SourceCluster>,
    pub(super) broker: i32,
    pub(super) parts: Vec<Part>,
    pub(super) max_bytes: u32,
    pub(super) max_wait_ms: u32,
    pub(super) asked_ms: TimestampMs,
    /// When the pause after the previous round ended. Waiting for the source's quota postpones it.
    pub(super) due_at: Instant,
    pub(super) session: FetchSession,
    pub(super) source_ids: SourceIds,
}

/// A partition in a round.
pub(super) struct Part {
    pub(super) ticket: Ticket,
    pub(super) wanted: Wanted,
    pub(super) witness: Option<Witness>,
    /// Whether the source would answer for another log of this name. The version of Fetch may add that.
    pub(super) is_anonymous: bool,
    /// The schema ids of the records below this offset are cleared.
    pub(super) cleared_end: Offset,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Records(Fetched),
    /// Records, and then the source's response for the last batch of the copy.
    Witnessed(Fetched, Box<Fetched>),
    /// The source has sent records, but not their witness.
    Unconfirmed,
    /// The source has sent records whose schema ids are not cleared.
    Held {
        source_end: Offset,
        why: String,
    },
    Unconvertible(Halt),
    /// With the source's log start afterwards.
    OutOfRange(Offset),
    /// The response has left the partition out.
    Throttled,
    Denied,
    Failed(String),
}

impl Outcome {
    fn fetched(&self) -> Option<&Fetched> {
        match self {
            Self::Records(fetched) | Self::Witnessed(fetched, _) => Some(fetched),
            _ => None,
        }
    }

    /// The size of its records.
    pub(super) fn bytes(&self) -> usize {
        self.fetched().map_or(0, |fetched| fetched.records.len())
    }

    /// The end of its last whole batch, or 0.
    fn records_end(&self) -> Offset {
        let records = self.fetched().map_or_default(|fetched| fetched.records.clone());
        let last = batches(records).map_while(Result::ok).last();
        last.map_or(0, |batch| batch.header.next_offset())
    }
}

pub(super) async fn fetch(
    node: &Arc<Node>,
    mirror: &str,
    origin: Origin,
    known: Option<Connection>,
    mut round: Round,
) -> Event {
    let connection = if let Some(connection) = known {
        Ok(connection)
    } else {
        round.session.reset();
        origin.connect(node, &round.cluster.brokers[&round.broker]).await
    };
    match connection {
        Ok(mut connection) => {
            let mut outcome = Box::pin(fetch_over(node, &mut connection, &mut round)).await;
            if let Ok(outcomes) = &mut outcome {
                confirm_short_logs(node, &origin, &round, outcomes).await;
                clear_schema_ids(node, mirror, &mut connection, &mut round, outcomes).await;
            }
            let connection = connection.is_usable().then(|| Box::new(connection));
            Event::Fetched(Box::new(round), connection, outcome)
        }
        Err(problem) => Event::Fetched(Box::new(round), None, Err(problem)),
    }
}

/// Drops the records whose schema ids are not cleared, and notes how far the others are.
async fn clear_schema_ids(
    node: &Node,
    mirror: &str,
    connection: &mut Connection,
    round: &mut Round,
    outcomes: &mut [Outcome],
) {
    let is_new = |part: &Part, outcome: &Outcome| outcome.records_end() > part.cleared_end;
    if !round.parts.iter().zip(&*outcomes).any(|(part, outcome)| is_new(part, outcome)) {
        return;
    }
    let passage = round.source_ids.check(node, mirror, connection).await;
    for (part, outcome) in round.parts.iter_mut().zip(outcomes) {
        let Some(source_end) = outcome.fetched().map(|it| it.high_watermark) else { continue };
        match &passage {
            Passage::Cleared => part.cleared_end = source_end,
            Passage::Held(why) if is_new(part, outcome) => {
                *outcome = Outcome::Held { source_end, why: why.clone() };
            }
            Passage::Held(_) | Passage::Unchecked => {}
        }
    }
}

/// A log that ends before its copy has diverged, unless its leader has been replaced.
async fn confirm_short_logs(
    node: &Arc<Node>,
    origin: &Origin,
    round: &Round,
    outcomes: &mut [Outcome],
) {
    let (mut short, mut partitions) = (Vec::new(), Vec::new());
    for (outcome, Part { wanted, .. }) in outcomes.iter_mut().zip(&round.parts) {
        if matches!(outcome, Outcome::OutOfRange(start) if *start <= wanted.offset) {
            short.push(outcome);
            partitions.push(wanted);
        }
    }
    let assumed = Assumed { origin, cluster: &round.cluster, partitions, former: &[] };
    if !short.is_empty()
        && let Err(why) = assumed.confirm(node).await
    {
        for outcome in short {
            *outcome = Outcome::Failed(format!("the source's log ends before the copy, but {why}"));
        }
    }
}

fn refused(error: i16) -> Outcome {
    match error {
        code::TOPIC_AUTHORIZATION_FAILED => Outcome::Denied,
        error => Outcome::Failed(format!("the source returned {}", error_name(error))),
    }
}

async fn fetch_over(
    node: &Node,
    connection: &mut Connection,
    round: &mut Round,
) -> Result<Vec<Outcome>, String> {
    let partitions: Vec<_> = round.parts.iter().map(|part| part.wanted.clone()).collect();
    let fetch = || Fetch::new(&partitions, round.max_bytes, round.max_wait_ms);
    let version = connection.version(&fetch())?;
    for part in &mut round.parts {
        part.is_anonymous |= !Fetch::is_by_id(version);
    }
    // After an error of the session, the second request is a full one.
    let response = loop {
        let request = [round.session.request(fetch(), version)];
        let response = connection.call_all(&request).await?.remove(0);
        let response = round.session.complete(&request[0], response);
        if let Some(response) = response.map_err(|it| format!("Fetch failed: {}", explain(it)))? {
            break response;
        }
    };
    let (mut outcomes, mut without_start) =
        (vec![Outcome::Throttled; partitions.len()], Vec::new());
    for (at, fetched) in response.partitions {
        match fetched {
            Ok(fetched) if Fetch::has_log_starts(version) => {
                outcomes[at] = Outcome::Records(fetched);
            }
            Ok(fetched) => without_start.push((at, Some(fetched))),
            // Kafka leaves the log start out of such a response.
            Err(code::OFFSET_OUT_OF_RANGE) => without_start.push((at, None)),
            Err(error) => outcomes[at] = refused(error),
        }
    }
    if !without_start.is_empty() && connection.is_usable() {
        without_start.sort_by_key(|(at, _)| &partitions[*at].topic);
        let asked: Vec<_> = without_start.iter().map(|(at, _)| partitions[*at].clone()).collect();
        let starts = connection.call(ListOffsets(&asked, Limit::Start)).await?;
        for ((at, fetched), start) in without_start.into_iter().zip(starts) {
            outcomes[at] = start.map_or_else(refused, |start| match fetched {
                Some(it) => Outcome::Records(Fetched::new(start, it.high_watermark, it.records)),
                None => Outcome::OutOfRange(start),
            });
        }
    }
    let mut budget = Budget(BATCH_BYTES_MAX);
    for (outcome, wanted) in outcomes.iter_mut().zip(&partitions) {
        if let Outcome::Records(fetched) = outcome
            && let Err(halt) = budget.convert(node, fetched, wanted.offset).await?
        {
            *outcome = Outcome::Unconvertible(halt);
        }
    }
    add_witnesses(node, connection, round, &mut outcomes).await?;
    Ok(outcomes)
}

/// The bytes that conversion may still add to a response.
struct Budget(usize);

impl Budget {
    /// Without a budget, it drops the records, which the next round fetches again.
    async fn convert(
        &mut self,
        node: &Node,
        fetched: &mut Fetched,
        offset: Offset,
    ) -> Result<Result<(), Halt>, String> {
        let records = std::mem::take(&mut fetched.records);
        if self.0 == 0 || records.is_empty() {
            return Ok(Ok(()));
        }
        let before = records.len();
        Ok(converted(node, records, offset).await?.map(|records: Bytes| {
            self.0 = self.0.saturating_sub(records.len().saturating_sub(before));
            fetched.records = records;
        }))
    }
}

/// Fetches the last copied batch of each anonymous partition that has got records. If the source still
/// has it afterwards, the records are from the same log.
async fn add_witnesses(
    node: &Node,
    connection: &mut Connection,
    round: &mut Round,
    outcomes: &mut [Outcome],
) -> Result<(), String> {
    let (mut held, mut partitions, mut limits) = (Vec::new(), Vec::new(), Vec::new());
    for (at, (part, outcome)) in round.parts.iter().zip(&mut *outcomes).enumerate() {
        let Outcome::Records(fetched) = outcome else { continue };
        // A witness below the log start is not needed: the copy is trimmed to that start too.
        let is_needed = |it: &Witness| {
            part.is_anonymous && !fetched.records.is_empty() && it.offset >= fetched.log_start
        };
        let Some(witness) = part.witness.filter(is_needed) else { continue };
        let mut wanted = part.wanted.clone();
        wanted.offset = witness.offset;
        held.push((at, std::mem::take(fetched)));
        partitions.push(wanted);
        limits.push(witness.max_bytes);
        *outcome = Outcome::Unconfirmed;
    }
    if held.is_empty() || !connection.is_usable() {
        return Ok(());
    }
    let asking = async {
        loop {
            round.due_at += connection.pause();
            let fetch = FetchEach(Fetch::new(&partitions, WITNESS_BYTES, 0), &limits);
            let response: FetchResponse = connection.call(fetch).await?;
            if response.throttle_ms == 0 || !response.partitions.is_empty() {
                return Ok::<_, String>(response);
            }
        }
    };
    let Ok(response) = timeout(WITNESS_TIMEOUT, asking).await else { return Ok(()) };
    let mut budget = Budget(BATCH_BYTES_MAX);
    for (place, witness) in response?.partitions {
        let Ok(mut witness) = witness else { continue };
        let is_valid = budget.convert(node, &mut witness, partitions[place].offset).await?.is_ok();
        if is_valid && !witness.records.is_empty() {
            let (at, fetched) = std::mem::take(&mut held[place]);
            outcomes[at] = Outcome::Witnessed(fetched, Box::new(witness));
        }
    }
    Ok(())
}
