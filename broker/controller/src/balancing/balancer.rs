//! The state machine of the continuous balancer. In each interval, the active controller's node gives it
//! the metadata and the brokers' reports, and submits the round that it returns.
//!
//! Its own state is only what has been measured, and for how long. A new one therefore waits, and can
//! neither repeat nor reverse what its predecessor did.

use std::{cell::Cell, collections::BTreeMap, fmt};

use tidemark_protocol::{
    BrokerEpoch, BrokerId, Offset, PartitionEpoch, TimestampMs, TopicPartition,
    messages::BrokerUsage,
};

use super::{Cancellation, Pause, Round};
use crate::{
    image::{Image, Partition},
    plan::{self, Goal, Kind, Load, Plan, Precision, Reports, Rules, Step},
};

/// For so many intervals no broker may have started or stopped, which covers the gaps of a rolling
/// restart. A move also waits that long for a broker that it needs.
const SETTLE_INTERVALS: u64 = 10;
/// A copy that gets no closer to the end of the log for so many intervals is cancelled.
const STALL_INTERVALS: u64 = 60;
/// Sizes and traffic are averaged over about so many measurements.
const SAMPLES_MAX: u32 = 20;
/// Reports that were requested longer ago are not used.
const REPORT_AGE_MAX_MS: u64 = 15_000;
/// For so long after a move has ended, the reported disk space may not show it: a broker deletes a
/// replica in the background, and measures its disk only periodically.
const SPACE_DELAY_MS: u64 = 15_000;
/// Most preferred leaders that change in one round.
const LEADER_STEPS_MAX: usize = 50;

/// The input of one round.
#[derive(Clone, Copy, Debug)]
pub struct Measurement<'a> {
    /// From before the reports were requested, so that no copy is missing from both.
    pub image: &'a Image,
    pub reports: &'a Reports,
    /// When they were requested, and the present time, on a monotonic clock.
    pub requested_ms: u64,
    pub now_ms: u64,
    pub wall_ms: TimestampMs,
}

/// The result of one round.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub state: State,
    pub round: Option<Round>,
    /// Empty while it is paused.
    pub brokers: Vec<BrokerUsage>,
}

/// What the balancer is doing. Its `Display` says why.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum State {
    #[default]
    Off,
    Paused(Pause),
    Moving,
    Balanced,
    /// No move that it may make would reduce this imbalance.
    Limited(String),
}

impl State {
    pub const NAMES: [&'static str; 5] = ["off", "paused", "moving", "balanced", "limited"];

    pub fn name(&self) -> &'static str {
        Self::NAMES[match self {
            Self::Off => 0,
            Self::Paused(_) => 1,
            Self::Moving => 2,
            Self::Balanced => 3,
            Self::Limited(_) => 4,
        }]
    }
}

impl fmt::Display for State {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Off => out.write_str("it begins no moves"),
            Self::Paused(pause) => pause.fmt(out),
            Self::Moving => out.write_str("it is moving replicas or leaders"),
            Self::Balanced => out.write_str("disk use and traffic are even"),
            Self::Limited(imbalance) => write!(
                out,
                "{imbalance}, and racks, partition sizes, free space or recent moves allow no \
                 move that would help"
            ),
        }
    }
}

#[derive(Debug, Default)]
pub struct Balancer {
    load: Load,
    samples: u32,
    /// The variance of the averages in `load`, as a fraction of that of one measurement.
    variance: f64,
    /// The brokers that were alive in the last round, and since when that has not changed.
    runs: Vec<(BrokerId, BrokerEpoch)>,
    steady_since_ms: u64,
    /// For each running move, by its partition and its start.
    progress: BTreeMap<(TopicPartition, TimestampMs), Progress>,
    /// When each remembered move of a replica was first seen to have ended, by the same key.
    ended_ms: BTreeMap<(TopicPartition, TimestampMs), u64>,
    /// Whether the last plan had steps, or moves were running.
    is_busy: bool,
    /// When it continues with the steps for traffic that recent moves have postponed. Otherwise a
    /// difference could remain just below the threshold to begin, and noise would cross that later.
    resume_ms: Option<TimestampMs>,
}

#[derive(Clone, Copy, Debug)]
struct Progress {
    /// When all brokers that the move needs were last alive.
    alive_ms: u64,
    /// The fewest records that the copy has lacked, and when it got there.
    lacking: Offset,
    advanced_ms: u64,
}

impl Balancer {
    pub fn step(&mut self, measurement: Measurement<'_>) -> Outcome {
        let Measurement { image, wall_ms, .. } = measurement;
        let unmeasured = self.measure(measurement).err();
        let full = if unmeasured.is_none() { self.load.nearly_full(image) } else { Vec::new() };
        let now_ms = wall_ms.max(image.balancing.round_ms.saturating_add(1));
        let cancel = self.cancellations(measurement, &full);
        let is_space_late = self.expect_space(measurement);
        let pause = image.balancing_pause(&full).or(unmeasured).or_else(|| self.pause(measurement));
        let (state, plan) = match pause {
            _ if !image.balancing.settings.is_enabled => (State::Off, Plan::default()),
            Some(pause) => (State::Paused(pause), Plan::default()),
            None => self.plan(image, now_ms, is_space_late),
        };
        let with_epoch =
            |step: Step| Some((step, image.partition(step.partition)?.partition_epoch));
        let begin: Vec<_> = plan.steps.into_iter().filter_map(with_epoch).collect();
        let is_due =
            !begin.is_empty() || !cancel.is_empty() || image.balancing.has_due_holds(now_ms);
        let round = is_due.then_some(Round { now_ms, full, begin, cancel });
        Outcome { state, round, brokers: plan.brokers }
    }

    /// Adds the reports to the load, if they are complete and current.
    fn measure(&mut self, measurement: Measurement<'_>) -> Result<(), Pause> {
        let Measurement { image, reports, requested_ms, now_ms, .. } = measurement;
        let runs: Vec<_> =
            image.eligible_brokers().map(|broker| (broker.id, broker.epoch)).collect();
        if runs != self.runs {
            (self.runs, self.steady_since_ms) = (runs, now_ms);
        }
        for (id, epoch) in &self.runs {
            let report =
                reports.get(id).filter(|it| it.broker_epoch == *epoch && it.capacity_bytes > 0);
            report.ok_or(Pause::NoReport(*id))?;
        }
        let mut load = Load::of(image, reports);
        let mut partitions = image.partitions();
        if now_ms.saturating_sub(requested_ms) > REPORT_AGE_MAX_MS
            || partitions.any(|(topic, partition, _)| !load.has((topic.id, partition).into()))
        {
            return Err(Pause::StaleReports);
        }
        self.samples = (self.samples + 1).min(SAMPLES_MAX);
        let weight = 1.0 / f64::from(self.samples);
        load.smooth(&self.load, weight);
        self.load = load;
        self.variance = (1.0 - weight).powi(2) * self.variance + weight.powi(2);
        Ok(())
    }

    /// The standard deviation of the averages, relative to the one that they approach. It is almost
    /// 2 when a new controller plans for the first time.
    fn noise(&self) -> f64 {
        (self.variance * f64::from(2 * SAMPLES_MAX - 1)).sqrt().max(1.0)
    }

    /// Adds the moves that have just ended to the load. Returns whether there are any.
    fn expect_space(&mut self, Measurement { image, now_ms, .. }: Measurement<'_>) -> bool {
        let (known, mut is_late) = (std::mem::take(&mut self.ended_ms), false);
        for one in image.balancing.moves().filter(|it| it.step.kind == Kind::Replica) {
            let (step, key) = (&one.step, (one.step.partition, one.begun_ms));
            if image.running_move(step.partition) == Some(one) {
                continue;
            }
            let ended_ms = known.get(&key).copied().unwrap_or(now_ms);
            self.ended_ms.insert(key, ended_ms);
            if now_ms - ended_ms < SPACE_DELAY_MS {
                self.load.expect_space(step, one.cancelled.is_some());
                is_late = true;
            }
        }
        is_late
    }

    /// The reasons for a pause that are not in the metadata.
    fn pause(&self, Measurement { image, reports, now_ms, .. }: Measurement<'_>) -> Option<Pause> {
        if let Some((id, _)) = reports.iter().find(|(_, report)| report.has_damage) {
            return Some(Pause::Damage(*id));
        }
        let interval_ms = image.balancing.settings.interval_ms;
        let unsteady_ms =
            (self.steady_since_ms + SETTLE_INTERVALS * interval_ms).saturating_sub(now_ms);
        let unmeasured_ms = SETTLE_INTERVALS.saturating_sub(self.samples.into()) * interval_ms;
        let remaining_ms = unsteady_ms.max(unmeasured_ms);
        (remaining_ms > 0).then_some(Pause::Settling { remaining_ms })
    }

    fn plan(&mut self, image: &Image, now_ms: TimestampMs, is_space_late: bool) -> (State, Plan) {
        let running = image.running_moves().count();
        // The replicas on a full disk are out of sync, and nothing else moves until that is over.
        let pause = image.balancing_pause(&[]);
        let has_begun =
            self.is_busy || running > 0 || self.resume_ms.is_some_and(|at| at <= now_ms);
        let later_ms = now_ms.saturating_add(image.balancing.settings.stay_ms());
        let has_postponed = Cell::new(false);
        let rules = Rules {
            is_movable: &|topic, id| image.is_balanced_automatically(topic, id),
            permits: &|step| {
                let is_permitted = image.permits_step(step, now_ms);
                if !is_permitted && step.goal == Goal::Traffic && image.permits_step(step, later_ms)
                {
                    has_postponed.set(true);
                }
                is_permitted && (pause.is_none() || step.goal == Goal::FullDisk)
            },
            is_last_resort: &|step| image.balancing.is_return(step, now_ms),
            precision: if has_begun { Precision::Close } else { Precision::Loose },
            noise: self.noise(),
            replica_steps_max: (image.balancing.settings.moves_max as usize)
                .saturating_sub(running),
            leader_steps_max: LEADER_STEPS_MAX,
        };
        let mut plan = plan::balance_within(image, &self.load, &rules);
        if has_begun {
            self.resume_ms = has_postponed.get().then_some(later_ms);
        }
        // Further steps may be possible once the reports show the space.
        let awaits_space = self.is_busy
            && is_space_late
            && (plan.remaining.is_some() || !self.load.nearly_full(image).is_empty());
        self.is_busy = running > 0 || !plan.steps.is_empty() || awaits_space;
        let state = match (pause, plan.remaining.take()) {
            _ if self.is_busy => State::Moving,
            (Some(pause), _) => State::Paused(pause),
            (None, Some(imbalance)) => State::Limited(imbalance),
            (None, None) => State::Balanced,
        };
        (state, plan)
    }

    /// The running moves that should be given up. They are supervised during a pause too.
    fn cancellations(
        &mut self,
        Measurement { image, reports, now_ms, .. }: Measurement<'_>,
        full: &[BrokerId],
    ) -> Vec<(TopicPartition, PartitionEpoch, Cancellation)> {
        let interval_ms = image.balancing.settings.interval_ms;
        let (known, mut cancel) = (std::mem::take(&mut self.progress), Vec::new());
        for running in image.running_moves() {
            let (step, key) = (&running.step, (running.step.partition, running.begun_ms));
            let Some(state) = image.partition(step.partition) else { continue };
            let fresh = Progress { alive_ms: now_ms, lacking: Offset::MAX, advanced_ms: now_ms };
            let mut progress = known.get(&key).copied().unwrap_or(fresh);
            if state.target_replicas().all(|id| image.is_eligible(id)) {
                progress.alive_ms = now_ms;
            }
            if let Some(lacking) = lacking(reports, state, step).filter(|it| *it < progress.lacking)
            {
                (progress.lacking, progress.advanced_ms) = (lacking, now_ms);
            }
            self.progress.insert(key, progress);
            let cause = if now_ms - progress.alive_ms >= SETTLE_INTERVALS * interval_ms {
                Cancellation::BrokerDown
            } else if full.contains(&step.to) {
                Cancellation::DestinationFull
            } else if now_ms - progress.advanced_ms >= STALL_INTERVALS * interval_ms {
                Cancellation::Stalled
            } else {
                continue;
            };
            if image.may_cancel(step) {
                cancel.push((step.partition, state.partition_epoch, cause));
            }
        }
        cancel
    }
}

/// The records that the destination of a move has yet to copy, if both ends have reported.
fn lacking(reports: &Reports, state: &Partition, step: &Step) -> Option<Offset> {
    let log_end = |broker: BrokerId| {
        let replicas = &reports.get(&broker)?.replicas;
        let at = replicas.binary_search_by_key(&step.partition, |it| it.partition).ok()?;
        Some(replicas[at].log_end_offset)
    };
    Some(log_end(state.leader?)?.saturating_sub(log_end(step.to)?))
}
