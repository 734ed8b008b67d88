//! Replica reassignments: prints the plan as a table, starts it, and reports the outcome.
//!
//! A reassignment is stored in the cluster metadata. It continues after this program exits, and
//! [`watch`] can reattach to it at any time.

pub(crate) mod tracker;
pub(crate) mod watch;

use std::collections::BTreeMap;

use serde::Serialize;
use tidemark_client::{Admin, Reassignment};
use tidemark_protocol::{
    BrokerId, PartitionIndex, TopicPartition,
    messages::{PartitionReplicas, PlannedMove, TopicMetadata},
};

use crate::{
    exit::{CliError, Exit},
    format::{
        output::{self, Page, Report, Rows, Tone},
        quantity,
    },
    placement::{self, Partition},
};

/// Moves per request: far below the protocol's limit, so that a slow controller answers each
/// request in time.
const MOVES_PER_REQUEST: usize = 1000;

/// How to carry out moves.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Pace {
    /// Replication throttle per broker, in bytes per second, such as 50MiB; applies to all
    /// reassignments and stays in effect afterwards; 0 removes it [default: unchanged]
    #[arg(long, value_name = "SIZE", value_parser = parse_throttle)]
    pub(crate) throttle: Option<u64>,

    /// Return as soon as the moves have started; run the command again to see the progress
    #[arg(long)]
    pub(crate) no_wait: bool,
}

fn parse_throttle(text: &str) -> Result<u64, String> {
    quantity::parse_bytes(text.strip_suffix("/s").unwrap_or(text))
}

/// Planned moves and their outcome.
#[derive(Debug, Serialize)]
pub(crate) struct Plan {
    dry_run: bool,
    moves: Vec<Move>,
    /// Bytes to copy for all moves.
    bytes_to_copy: u64,
}

/// The move of one partition.
#[derive(Debug, Serialize)]
pub(crate) struct Move {
    pub(crate) topic: String,
    pub(crate) partition: PartitionIndex,
    pub(crate) from: Vec<BrokerId>,
    pub(crate) to: Vec<BrokerId>,
    /// Size of the log, times the number of new replicas; `null` if the leader did not answer.
    pub(crate) bytes_to_copy: Option<u64>,
    pub(crate) status: Status,
    /// Why the move was refused or did not complete.
    pub(crate) error: Option<String>,
    /// Why `partition balance` plans it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) reasons: Vec<String>,
    #[serde(skip)]
    pub(crate) id: TopicPartition,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Status {
    /// Not started yet.
    Planned,
    Moving,
    Moved,
    Cancelled,
    Refused,
}

impl Status {
    fn text(self, dry_run: bool) -> &'static str {
        match self {
            Self::Planned if dry_run => "would move",
            Self::Planned => "to move",
            Self::Moving => "moving",
            Self::Moved => "moved",
            Self::Cancelled => "cancelled",
            Self::Refused => "refused",
        }
    }
}

impl Report for Plan {
    const SCHEMA: &'static str = "tidemark/partition.move/1";

    fn page(&self, page: &mut Page) {
        if self.moves.is_empty() {
            page.line("nothing to move", Tone::Plain);
            return;
        }
        page.table(&self.rows());
        let summary =
            format!("{}, {} to copy", self.counted(), quantity::bytes(self.bytes_to_copy));
        page.line(&summary, Tone::Plain);
        for it in self.moves.iter().filter(|it| it.error.is_some()) {
            let error = it.error.as_deref().unwrap_or_default();
            page.line(&format!("{}/{}: {error}", it.topic, it.partition), Tone::Bad);
        }
    }

    fn names(&self) -> Vec<String> {
        self.moves.iter().map(|it| format!("{}/{}", it.topic, it.partition)).collect()
    }
}

impl Plan {
    pub(crate) fn new(moves: Vec<Move>, dry_run: bool) -> Self {
        let bytes_to_copy = moves.iter().filter_map(|it| it.bytes_to_copy).sum();
        Self { dry_run, moves, bytes_to_copy }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.moves.is_empty()
    }

    pub(crate) fn is_dry_run(&self) -> bool {
        self.dry_run
    }

    /// `3 partitions`.
    pub(crate) fn counted(&self) -> String {
        quantity::counted(self.moves.len() as u64, "partition")
    }

    fn rows(&self) -> Rows {
        let headers = ["PARTITION", "FROM", "TO", ">TO COPY", "STATUS", "REASON"];
        let has_reasons = self.moves.iter().any(|it| !it.reasons.is_empty());
        let columns = headers.len() - usize::from(!has_reasons);
        let mut rows = Rows::new(&headers[..columns]);
        for it in &self.moves {
            let cells = [
                format!("{}/{}", it.topic, it.partition),
                placement::ids(&it.from),
                placement::ids(&it.to),
                it.bytes_to_copy.map_or_else(|| "?".to_owned(), quantity::bytes),
                it.status.text(self.dry_run).to_owned(),
                it.reasons.join("; "),
            ];
            let tone = if it.error.is_some() { Tone::Bad } else { Tone::Plain };
            rows.push_toned(cells.into_iter().take(columns).collect(), tone);
        }
        rows
    }

    /// The plan as the user sees it before the question.
    pub(crate) fn summary(&self, heading: &str) -> String {
        let table = output::plain_table(&self.rows());
        let bytes = quantity::bytes(self.bytes_to_copy);
        format!("{heading}\n{}\n{}, {bytes} to copy", table.trim_end(), self.counted())
    }

    /// Starts the planned moves, or with `dry_run` only checks them, and records the outcomes in
    /// the plan.
    pub(crate) async fn begin(
        &mut self,
        admin: &Admin,
        throttle_bytes_per_second: Option<u64>,
    ) -> Result<(), CliError> {
        let validate_only = self.dry_run;
        let begun = if validate_only { Status::Planned } else { Status::Moving };
        self.request_moves(admin, begun, |it| Reassignment {
            moves: vec![(it.id, Some(it.to.clone()))],
            throttle_bytes_per_second,
            validate_only,
        })
        .await
    }

    /// Cancels the moves.
    pub(crate) async fn cancel(&mut self, admin: &Admin) -> Result<(), CliError> {
        let validate_only = self.dry_run;
        let begun = if validate_only { Status::Planned } else { Status::Cancelled };
        self.request_moves(admin, begun, |it| Reassignment {
            moves: vec![(it.id, None)],
            throttle_bytes_per_second: None,
            validate_only,
        })
        .await
    }

    async fn request_moves(
        &mut self,
        admin: &Admin,
        done: Status,
        to_request: impl Fn(&Move) -> Reassignment,
    ) -> Result<(), CliError> {
        for chunk in self.moves.chunks_mut(MOVES_PER_REQUEST) {
            let mut request = Reassignment::default();
            for it in &*chunk {
                let Reassignment { moves, throttle_bytes_per_second, validate_only } =
                    to_request(it);
                request.moves.extend(moves);
                request.throttle_bytes_per_second = throttle_bytes_per_second;
                request.validate_only = validate_only;
            }
            let outcomes = admin.reassign_partitions(request).await?;
            for (it, outcome) in chunk.iter_mut().zip(outcomes) {
                match outcome {
                    Ok(()) => it.status = done,
                    Err(failure) => {
                        it.status = Status::Refused;
                        it.error = Some(failure.message);
                    }
                }
            }
        }
        Ok(())
    }

    /// Waits until all started moves have ended, and records their outcomes. A move to other
    /// brokers that is started meanwhile counts as another move.
    pub(crate) async fn watch(&mut self, admin: &Admin) -> Result<(), CliError> {
        let moving = self.moves.iter().filter(|it| it.status == Status::Moving);
        let moving: BTreeMap<_, _> = moving.map(|it| (it.id, &it.to)).collect();
        if moving.is_empty() {
            return Ok(());
        }
        let is_going = |it: &Partition| {
            it.is_moving()
                && moving.get(&it.id()).is_some_and(|to| are_same_brokers(to, &it.target()))
        };
        let metadata = watch::while_going(admin, |_, it| is_going(it)).await?;
        self.end(&metadata.topics, |it, now| are_same_brokers(&it.to, &now.target()));
        self.show_final_order(&metadata.topics);
        Ok(())
    }

    /// The controller sorts the replicas of a topic that has `leader_racks`.
    fn show_final_order(&mut self, topics: &[TopicMetadata]) {
        let now = placement::partitions(topics);
        let now: BTreeMap<_, _> = now.iter().map(|it| (it.id(), it.target())).collect();
        let mut reordered = 0;
        for it in self.moves.iter_mut().filter(|it| it.status == Status::Moved) {
            if let Some(order) = now.get(&it.id).filter(|order| **order != it.to) {
                it.to.clone_from(order);
                reordered += 1;
            }
        }
        if reordered > 0 {
            output::note(format_args!(
                "the replicas of {} are not in the requested order; `leader_racks` takes precedence",
                quantity::counted(reordered, "partition")
            ));
        }
    }

    /// Marks the planned moves as started: the cluster carries them out.
    pub(crate) fn set_moving(&mut self) {
        for it in self.moves.iter_mut().filter(|it| it.status == Status::Planned) {
            it.status = Status::Moving;
        }
    }

    /// Records the outcome of the moves that were under way. `has_arrived` tells from the current
    /// metadata whether a move is complete.
    pub(crate) fn end(
        &mut self,
        topics: &[TopicMetadata],
        has_arrived: impl Fn(&Move, &Partition) -> bool,
    ) {
        let now = placement::partitions(topics);
        let now: BTreeMap<_, _> = now.iter().map(|it| (it.id(), it)).collect();
        for it in self.moves.iter_mut().filter(|it| it.status == Status::Moving) {
            it.status = Status::Cancelled;
            it.error = match now.get(&it.id) {
                Some(now) if has_arrived(it, now) => {
                    it.status = Status::Moved;
                    None
                }
                Some(now) => Some(format!(
                    "the move was cancelled or replaced; the replicas are now assigned to {}",
                    placement::ids(&now.target())
                )),
                None => Some("the topic has been deleted".to_owned()),
            };
        }
    }

    pub(crate) fn exit(&self) -> Exit {
        let failed = self.moves.iter().filter(|it| it.error.is_some()).count();
        match failed {
            0 => Exit::Success,
            _ if failed < self.moves.len() => Exit::Partial,
            _ => Exit::Error,
        }
    }
}

/// Fetches the progress of each partition's replicas. Partitions whose leaders do not answer are
/// missing, as are hidden ones.
pub(crate) async fn progress(
    admin: &Admin,
    partitions: &[Partition],
) -> Result<BTreeMap<TopicPartition, PartitionReplicas>, CliError> {
    let partitions: Vec<_> = partitions.iter().filter(|it| !it.is_hidden()).collect();
    let named: Vec<_> = partitions.iter().map(|it| (it.topic.as_str(), it.index)).collect();
    let answers = admin.describe_replicas(&named).await?;
    let known = partitions.iter().zip(answers);
    Ok(known.filter_map(|(it, answer)| Some((it.id(), answer.ok()?))).collect())
}

/// The moves that bring `partitions` to the brokers `to`. Partitions that are there already, or on
/// their way, need none.
pub(crate) fn explicit(
    partitions: &[Partition],
    to: &[BrokerId],
    sizes: &BTreeMap<TopicPartition, PartitionReplicas>,
) -> Vec<Move> {
    let to_move = partitions.iter().filter(|it| it.target() != to);
    to_move.map(|it| Move::new(it, it.origin(), to.to_vec(), sizes.get(&it.id()))).collect()
}

/// Converts the controller's plan.
pub(crate) fn planned(
    planned: Vec<PlannedMove>,
    sizes: &BTreeMap<TopicPartition, PartitionReplicas>,
) -> Vec<Move> {
    let of = |it: PlannedMove| {
        let size = sizes.get(&it.partition);
        Move {
            bytes_to_copy: size.map(|size| bytes_to_copy(&it.from, &it.to, size)),
            topic: it.topic,
            partition: it.partition.partition,
            from: it.from,
            to: it.to,
            status: Status::Planned,
            error: None,
            reasons: Vec::new(),
            id: it.partition,
        }
    };
    planned.into_iter().map(of).collect()
}

impl Move {
    pub(crate) fn new(
        partition: &Partition,
        from: Vec<BrokerId>,
        to: Vec<BrokerId>,
        size: Option<&PartitionReplicas>,
    ) -> Self {
        Self {
            topic: partition.topic.clone(),
            partition: partition.index,
            bytes_to_copy: size.map(|size| bytes_to_copy(&from, &to, size)),
            from,
            to,
            status: Status::Planned,
            error: None,
            reasons: Vec::new(),
            id: partition.id(),
        }
    }
}

fn are_same_brokers(one: &[BrokerId], other: &[BrokerId]) -> bool {
    one.len() == other.len() && one.iter().all(|id| other.contains(id))
}

fn bytes_to_copy(from: &[BrokerId], to: &[BrokerId], size: &PartitionReplicas) -> u64 {
    let new = to.iter().filter(|id| !from.contains(id)).count();
    size.size_bytes.saturating_mul(new as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        format::output::{Color, Format, Output},
        placement::{partitions_of, tests::topic},
    };

    pub(crate) fn replicas(size_bytes: u64) -> PartitionReplicas {
        PartitionReplicas {
            leader_epoch: 1,
            log_start_offset: 0,
            high_watermark: 10,
            log_end_offset: 10,
            size_bytes,
            offloaded_bytes: Some(0),
            replicas: Vec::new(),
        }
    }

    fn plan(dry_run: bool) -> Plan {
        let partitions =
            partitions_of(&topic(&[(Some(1), &[1, 2], &[1, 2]), (Some(2), &[2, 3], &[2, 3])], "1"));
        let sizes = [(partitions[0].id(), replicas(3 << 20))].into();
        Plan::new(explicit(&partitions, &[2, 3], &sizes), dry_run)
    }

    fn text(plan: &Plan) -> String {
        let output = Output::new(Format::Table, true, Color::Never);
        String::from_utf8(output.render(plan).unwrap()).unwrap()
    }

    #[test]
    fn a_plan_lists_what_to_copy_and_leaves_out_replicas_in_place() {
        assert_eq!(
            text(&plan(true)),
            "PARTITION  FROM  TO    TO COPY  STATUS\n\
             orders/0   1,2   2,3  3.00 MiB  would move\n\
             1 partition, 3.00 MiB to copy\n"
        );
        assert_eq!(text(&Plan::new(Vec::new(), true)), "nothing to move\n");
    }

    #[test]
    fn a_move_under_way_is_not_planned_again() {
        let mut topic = topic(&[(Some(1), &[1, 2, 3], &[1, 2])], "1");
        topic.partitions[0].adding = vec![3];
        topic.partitions[0].removing = vec![1];
        let partitions = partitions_of(&topic);
        assert!(explicit(&partitions, &[2, 3], &BTreeMap::new()).is_empty());
        let elsewhere = explicit(&partitions, &[2, 4], &BTreeMap::new());
        assert_eq!((elsewhere[0].from.as_slice(), elsewhere[0].bytes_to_copy), (&[1, 2][..], None));
    }

    #[test]
    fn only_new_replicas_are_copied() {
        assert_eq!(bytes_to_copy(&[1, 2], &[2, 3, 4], &replicas(100)), 200);
        assert_eq!(bytes_to_copy(&[1, 2, 3], &[3, 1], &replicas(100)), 0);
    }

    #[test]
    fn a_refused_move_says_why_and_decides_the_exit_code() {
        let mut refused = plan(false);
        assert_eq!(refused.exit(), Exit::Success);
        refused.moves[0].status = Status::Refused;
        refused.moves[0].error = Some("broker 3 is fenced".to_owned());
        assert_eq!(refused.exit(), Exit::Error);
        assert!(text(&refused).ends_with("orders/0: broker 3 is fenced\n"), "{}", text(&refused));
        let mut moving = plan(false);
        moving.set_moving();
        refused.moves.append(&mut moving.moves);
        assert_eq!(refused.exit(), Exit::Partial);
    }

    #[test]
    fn an_ended_move_is_complete_only_if_the_replicas_are_in_place() {
        let ended = |replicas: &[BrokerId], partitions| {
            let mut plan = plan(false);
            plan.set_moving();
            let mut topic = topic(&[(Some(1), replicas, &[1])], "1");
            topic.partitions.truncate(partitions);
            plan.end(&[topic], |it, now| now.target() == it.to);
            (plan.moves[0].status, plan.exit(), text(&plan))
        };
        let (status, exit, _) = ended(&[2, 3], 1);
        assert_eq!((status, exit), (Status::Moved, Exit::Success));
        let (status, exit, text) = ended(&[1, 2], 1);
        assert_eq!((status, exit), (Status::Cancelled, Exit::Error));
        assert!(text.contains("cancelled or replaced") && text.ends_with("to 1,2\n"), "{text}");
        let (status, exit, text) = ended(&[], 0);
        assert_eq!((status, exit), (Status::Cancelled, Exit::Error));
        assert!(text.ends_with("orders/0: the topic has been deleted\n"), "{text}");
    }

    #[test]
    fn a_throttle_may_be_written_as_a_rate() {
        assert_eq!(parse_throttle("50MiB"), Ok(50 << 20));
        assert_eq!(parse_throttle("50MiB/s"), Ok(50 << 20));
        assert_eq!(parse_throttle("0"), Ok(0));
        assert!(parse_throttle("fast").is_err());
    }
}
