//! Computes reassignment progress: bytes, rate and time remaining. Pure arithmetic, with time
//! passed as an argument.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use tidemark_protocol::{TopicPartition, messages::PartitionReplicas};

use crate::{format::quantity, placement::Partition};

/// The rate is an average over this time.
const RATE_OVER: Duration = Duration::from_secs(10);

/// The state of one partition that is still moving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Observation {
    pub(crate) partition: TopicPartition,
    /// Bytes to copy and bytes left; `None` if its leader did not answer.
    pub(crate) bytes: Option<(u64, u64)>,
}

impl Observation {
    /// The bytes left for the replicas that a move adds, or for a whole replica if the move has not
    /// started.
    pub(crate) fn of(partition: &Partition, seen: Option<&PartitionReplicas>) -> Self {
        let bytes = seen.map(|seen| {
            if !partition.is_moving() {
                return (seen.size_bytes, seen.size_bytes);
            }
            let adding = &partition.metadata.adding;
            let left = |id| match seen.replicas.iter().find(|replica| replica.broker == id) {
                Some(replica) if replica.in_sync => 0,
                Some(replica) if replica.log_end_offset.is_some() => replica.lag_bytes,
                _ => seen.size_bytes,
            };
            let all = seen.size_bytes.saturating_mul(adding.len() as u64);
            (all, adding.iter().map(|id| left(*id)).sum())
        });
        Self { partition: partition.id(), bytes }
    }
}

/// All partitions seen so far.
#[derive(Debug, Default)]
pub(crate) struct Tracker {
    partitions: BTreeMap<TopicPartition, Copying>,
    /// Times, and the bytes copied by then.
    samples: VecDeque<(Duration, u64)>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Copying {
    total: u64,
    left: u64,
    arrived: bool,
}

/// The progress of all moves together.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct View {
    pub(crate) partitions_left: usize,
    pub(crate) partitions: usize,
    pub(crate) bytes_done: u64,
    pub(crate) bytes_total: u64,
    pub(crate) bytes_per_second: Option<f64>,
    pub(crate) time_left: Option<Duration>,
}

impl Tracker {
    /// Records the partitions that are still moving at `now`, counted from the start. Partitions
    /// that are no longer among them have arrived.
    pub(crate) fn observe(&mut self, now: Duration, observations: &[Observation]) -> View {
        for copying in self.partitions.values_mut() {
            copying.arrived = true;
        }
        for observation in observations {
            let copying = self.partitions.entry(observation.partition).or_default();
            copying.arrived = false;
            if let Some((total, left)) = observation.bytes {
                // A log may grow while it is copied.
                copying.total = copying.total.max(total).max(left);
                copying.left = left;
            }
        }
        let bytes_total: u64 = self.partitions.values().map(|it| it.total).sum();
        let going = || self.partitions.values().filter(|it| !it.arrived);
        let bytes_left: u64 = going().map(|it| it.left).sum();
        let bytes_done = bytes_total.saturating_sub(bytes_left);
        self.samples.push_back((now, bytes_done));
        while self.samples.get(1).is_some_and(|(at, _)| now.saturating_sub(*at) >= RATE_OVER) {
            self.samples.pop_front();
        }
        let bytes_per_second = self.rate();
        View {
            partitions_left: going().count(),
            partitions: self.partitions.len(),
            bytes_done,
            bytes_total,
            bytes_per_second,
            time_left: bytes_per_second.and_then(|rate| time_left(bytes_left, rate)),
        }
    }

    fn rate(&self) -> Option<f64> {
        let (&(first, done_first), &(last, done_last)) =
            (self.samples.front()?, self.samples.back()?);
        let elapsed = last.saturating_sub(first);
        (!elapsed.is_zero())
            .then(|| quantity::per_second(done_last.saturating_sub(done_first), elapsed))
    }
}

#[expect(clippy::cast_precision_loss, reason = "an estimate")]
fn time_left(bytes_left: u64, bytes_per_second: f64) -> Option<Duration> {
    Duration::try_from_secs_f64(bytes_left as f64 / bytes_per_second).ok()
}

impl View {
    /// `2 of 5 partitions left, 1.20 GiB of 4.00 GiB, 50.0 MiB/s, 57.00s left`.
    pub(crate) fn line(&self) -> String {
        let copied = format!(
            "{} of {} left, {} of {}",
            self.partitions_left,
            quantity::counted(self.partitions as u64, "partition"),
            quantity::bytes(self.bytes_done),
            quantity::bytes(self.bytes_total),
        );
        let rate = self.bytes_per_second;
        let rate = rate.map(|rate| format!("{}/s", quantity::bytes_of_rate(rate)));
        let left = self.time_left.filter(|_| self.partitions_left > 0);
        let left = left.map(|left| format!("{} left", quantity::duration(left)));
        [Some(copied), rate, left].into_iter().flatten().collect::<Vec<_>>().join(", ")
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::{TopicId, messages::ReplicaProgress};

    use super::*;
    use crate::placement::{partitions_of, tests::topic};

    fn observation(partition: u32, total: u64, left: u64) -> Observation {
        let partition = TopicPartition { topic_id: TopicId::ZERO, partition };
        Observation { partition, bytes: Some((total, left)) }
    }

    const SECOND: Duration = Duration::from_secs(1);
    const MIB: u64 = 1 << 20;

    #[test]
    fn rate_and_time_left_come_from_the_last_seconds() {
        let mut tracker = Tracker::default();
        let begin = tracker.observe(
            Duration::ZERO,
            &[observation(0, 100 * MIB, 100 * MIB), observation(1, MIB, MIB)],
        );
        assert_eq!(begin.line(), "2 of 2 partitions left, 0 B of 101 MiB");
        let view = tracker.observe(SECOND, &[observation(0, 100 * MIB, 91 * MIB)]);
        assert_eq!(
            view.line(),
            "1 of 2 partitions left, 10.0 MiB of 101 MiB, 10.0 MiB/s, 9.10s left"
        );
        // No progress: after ten seconds the earlier speed no longer counts.
        for second in 2..=10 {
            tracker.observe(second * SECOND, &[observation(0, 100 * MIB, 91 * MIB)]);
        }
        let still = tracker.observe(11 * SECOND, &[observation(0, 100 * MIB, 91 * MIB)]);
        assert_eq!((still.bytes_per_second, still.time_left), (Some(0.0), None));
        let done = tracker.observe(12 * SECOND, &[]);
        assert_eq!((done.partitions_left, done.bytes_done), (0, 101 * MIB));
    }

    #[test]
    fn a_log_that_grows_and_a_leader_that_does_not_answer_do_not_go_backwards() {
        let mut tracker = Tracker::default();
        tracker.observe(Duration::ZERO, &[observation(0, 10, 10)]);
        let grown = tracker.observe(SECOND, &[observation(0, 30, 20)]);
        assert_eq!((grown.bytes_done, grown.bytes_total), (10, 30));
        let silent = Observation { bytes: None, ..observation(0, 0, 0) };
        assert_eq!(tracker.observe(2 * SECOND, &[silent]).bytes_done, 10);
        let back = tracker.observe(3 * SECOND, &[observation(0, 30, 30)]);
        assert_eq!((back.bytes_done, back.bytes_per_second), (0, Some(0.0)));
    }

    #[test]
    fn what_is_left_is_that_of_the_replicas_being_added() {
        let mut topic = topic(&[(Some(1), &[1, 2, 3, 4, 5], &[1, 2, 3])], "1");
        topic.partitions[0].adding = vec![3, 4, 5];
        topic.partitions[0].removing = vec![1];
        let partition = &partitions_of(&topic)[0];
        let replica = |broker, log_end_offset, lag_bytes, in_sync| ReplicaProgress {
            broker,
            log_end_offset,
            flushed_offset: None,
            lag_bytes,
            lag_ms: 0,
            in_sync,
        };
        let seen = PartitionReplicas {
            leader_epoch: 1,
            log_start_offset: 0,
            high_watermark: 9,
            log_end_offset: 9,
            size_bytes: 100,
            offloaded_bytes: Some(0),
            replicas: vec![
                replica(1, Some(9), 0, true),
                replica(2, Some(5), 40, true),
                replica(3, Some(9), 1, true),
                replica(4, Some(5), 40, false),
                replica(5, None, 0, false),
            ],
        };
        assert_eq!(Observation::of(partition, Some(&seen)).bytes, Some((300, 140)));
        assert_eq!(Observation::of(partition, None).bytes, None);
        topic.partitions[0].adding.clear();
        topic.partitions[0].removing.clear();
        let resting = &partitions_of(&topic)[0];
        assert_eq!(
            Observation::of(resting, Some(&seen)).bytes,
            Some((100, 100)),
            "the move has not started"
        );
    }
}
