//! Faults of several steps, written as scripts that run the world while they wait. One script runs
//! at a time. The random faults go on meanwhile, unless it suspends them to check that the cluster
//! reaches some state in time.

mod blackout;
mod corruption;
mod damage;
mod files;
mod flips;
mod last_copy;
mod lost_vote;
mod lost_write;
mod missed_removals;
mod model;
mod trimmed_damage;
mod trims;
mod volumes;

pub(super) use self::files::newest_frame;
use std::collections::BTreeSet;

use tidemark_protocol::NodeId;

use self::model::Damaged;
use super::{
    core::{MS, Micros, SECOND},
    heal::RunError,
    shape::{FaultClass, Script},
    trace::Who,
    world::World,
};
use crate::oracle::{ReplicaKey, Violation};

const POLL_INTERVAL_US: Micros = 100 * MS;
/// How long a script waits for a precondition that the cluster does not guarantee. It gives up
/// afterwards without a violation.
const TIMEOUT_US: Micros = 15 * SECOND;

type Scripted<T = ()> = Result<T, RunError>;

/// The state that scripts share with the rest of the world.
#[derive(Debug, Default)]
pub(super) struct Scripts {
    /// Nodes that must stay down until the script starts them.
    pub(super) held_down: BTreeSet<NodeId>,
    damaged: Option<Damaged>,
    /// The nodes whose checkpoint was ever damaged.
    pub(super) lost_checkpoints: BTreeSet<NodeId>,
    /// What was not assigned to a node when all its logs were damaged, or by their repair.
    pub(super) former_replicas: BTreeSet<ReplicaKey>,
    /// While the random faults are suspended: the shape's `push_bytes` and `stalls_per_mille`.
    suspended: Option<(usize, u64)>,
}

/// How a node goes down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stop {
    Clean,
    Kill,
    PowerLoss,
}

impl From<Violation> for RunError {
    fn from(violation: Violation) -> Self {
        Self::Safety(violation)
    }
}

impl World {
    /// Runs the faults until `until_us`, or until the script that is running then has ended.
    pub fn run_scripted(&mut self, until_us: Micros) -> Scripted {
        loop {
            let pause_us = self.core.draw(500 * MS, 4 * SECOND);
            self.run_audited(until_us.min(self.core.now_us() + pause_us))?;
            if self.core.now_us() >= until_us {
                return Ok(());
            }
            if self.core.chance(400) {
                self.trim_and_fail_over()?;
            }
            self.stray_from_bucket()?;
            if !self.shape.scripts.is_empty() {
                self.run_script()?;
                self.resume_faults()?;
            }
        }
    }

    fn run_script(&mut self) -> Scripted {
        match *self.core.random.pick(&self.shape.scripts) {
            Script::DamagedNode => self.damage_node(),
            Script::Blackout => self.black_out(),
            Script::CorruptReplicas => self.corrupt_replicas(),
            Script::UncleanElection => self.elect_uncleanly(),
            Script::OldSnapshot => self.restore_old_snapshot(),
            Script::MissingVolume => self.start_without_volume(),
            Script::LostWrite => self.lose_write(),
            Script::DamageBeforeTrim => self.damage_before_trim(),
            Script::DamageAfterTrim => self.damage_after_trim(),
            Script::LostVote => self.lose_vote(),
            Script::MissedRemovals => self.miss_removals(),
        }
    }

    pub(super) fn has_random_faults(&self) -> bool {
        self.are_faults_on && self.scripts.suspended.is_none()
    }

    fn suspend_faults(&mut self) -> Scripted {
        if self.scripts.suspended.is_none() {
            self.core.note(Who::World, "calm", [0, 0], String::new);
            self.scripts.suspended = Some((self.shape.push_bytes, self.shape.stalls_per_mille));
            self.end_faults()?;
        }
        Ok(())
    }

    fn resume_faults(&mut self) -> Scripted {
        for id in self.scripts.held_down.clone() {
            self.bring_back(id)?;
        }
        if let Some(saved) = self.scripts.suspended.take() {
            self.core.note(Who::World, "faults go on", [0, 0], String::new);
            (self.shape.push_bytes, self.shape.stalls_per_mille) = saved;
        }
        Ok(())
    }

    /// Suspends the random faults, and waits until every replica is intact and in sync. Returns
    /// false on a timeout.
    fn settle(&mut self) -> Scripted<bool> {
        self.suspend_faults()?;
        self.wait_until(TIMEOUT_US, |world| {
            let image = &world.model.metadata.image;
            let is_active = |id: &NodeId| {
                let broker = world.nodes[id].process().map(|process| &process.broker);
                broker.is_some_and(|it| {
                    it.is_active() && !it.is_terminated() && !it.has_disk_failed()
                }) && image.is_eligible(*id)
                    && !world.model.loss.has_unreported_crash(*id)
            };
            let mut partitions = image.topics().flat_map(|topic| topic.partitions.iter());
            world.admin.is_idle()
                && world.shape.nodes.iter().all(is_active)
                && partitions.all(|it| it.isr.len() == it.replicas.len() && !it.is_reassigning())
                && world.damaged_nodes().is_empty()
        })
    }

    /// Returns whether the condition came true in time.
    fn wait_until(
        &mut self,
        within_us: Micros,
        mut is_true: impl FnMut(&mut Self) -> bool,
    ) -> Scripted<bool> {
        let deadline_us = self.core.now_us() + within_us;
        while !is_true(self) {
            if self.core.now_us() >= deadline_us {
                return Ok(false);
            }
            self.wait(POLL_INTERVAL_US)?;
        }
        Ok(true)
    }

    /// Fails the run unless the cluster reaches a goal in time.
    fn demand(
        &mut self,
        within_us: Micros,
        mut unmet: impl FnMut(&mut Self) -> Option<Violation>,
    ) -> Scripted {
        self.wait_until(within_us, |world| unmet(world).is_none())?;
        unmet(self).map_or(Ok(()), |unmet| Err(RunError::Liveness(unmet)))
    }

    fn wait_up_to(&mut self, most_us: Micros) -> Scripted {
        let time_us = self.core.draw(0, most_us);
        Ok(self.wait(time_us)?)
    }

    fn draw_stop(&mut self) -> Stop {
        *self.core.random.pick(&[Stop::Clean, Stop::Kill, Stop::PowerLoss])
    }

    /// Stops a node, and keeps it down.
    fn take_down(&mut self, id: NodeId, stop: Stop) -> Scripted {
        self.scripts.held_down.insert(id);
        match stop {
            Stop::Clean => {
                self.with_process(id, |process, _| process.broker.terminate());
                self.wait_until(TIMEOUT_US, |world| !world.nodes[&id].is_up())?;
            }
            Stop::Kill => {}
            Stop::PowerLoss => self.power_loss(id, FaultClass::PowerLoss)?,
        }
        if self.nodes[&id].is_up() {
            self.crash(id);
        }
        Ok(())
    }

    fn bring_back(&mut self, id: NodeId) -> Scripted {
        self.scripts.held_down.remove(&id);
        Ok(self.start(id)?)
    }
}
