//! After the faults, the auditor waits for the backup as `tidemark bucket status --sync` does. B22: an
//! object has just been lost. B26: the store refuses to download data objects. B28: groups are committing, and
//! the clocks may differ.

use tidemark_protocol::{
    TopicPartition,
    messages::{DescribeBucketRequest, DescribeBucketResponse, Isolation},
};

use super::store::StoreCondition;
use crate::{
    oracle::{Verdict, Violation, require},
    sim::{
        core::{MS, Micros, SECOND},
        shape::GROUPS,
        trace::Who,
        world::World,
    },
};

/// The auditor gives up after this time, because damage that cannot be repaired makes every sync fail.
const TIMEOUT_US: Micros = 5 * SECOND;
/// A cut can take several attempts.
const CUT_TIMEOUT_US: Micros = 12 * SECOND;

fn is_success(status: &DescribeBucketResponse) -> bool {
    status.unprotected == 0 && status.problems.is_empty()
}

impl World {
    pub(super) fn sync_after_loss(&mut self) -> Verdict {
        let Some(name) = self.pick_object().filter(|name| self.is_replaceable(name)) else {
            return Ok(());
        };
        let (partition, _) = self.backup().chains.entry_of(&name).expect("it was just picked");
        self.core.note(Who::World, "objects lost", [0, 0], || name.clone());
        self.backup().store.lock().damaged.insert(name.clone(), None);
        if self.sync_until(partition, is_success)?.is_none() {
            return Ok(());
        }
        self.core.figures.check("syncs after the loss of an object");
        let backup = self.backup();
        let is_lost = backup.store.lock().damaged.contains_key(&name);
        require(!is_lost || backup.chains.entry_of(&name).is_none(), "B22", || {
            format!("a sync has succeeded, but the newest manifest lists the lost {name}")
        })
    }

    pub(super) fn sync_without_downloads(&mut self) -> Verdict {
        let Some(name) = self.pick_object() else { return Ok(()) };
        let (partition, _) = self.backup().chains.entry_of(&name).expect("it was just picked");
        if !self.copied_partitions().contains(&partition) {
            return Ok(());
        }
        self.core.note(Who::World, "data objects archived", [0, 0], String::new);
        self.backup().store.lock().condition = StoreCondition::Archived;
        let status = self.sync_until(partition, |it| is_success(it) || !it.problems.is_empty())?;
        self.backup().store.lock().condition = StoreCondition::Healthy;
        // Retention may have deleted all records of the partition in the meantime.
        let is_needed = self.backup().chains.entry_of(&name).is_some();
        let Some(status) = status.filter(|_| is_needed) else { return Ok(()) };
        self.core.figures.check("syncs without downloads");
        require(!is_success(&status), "B26", || {
            format!("a sync has succeeded, but the store refuses to download {name}")
        })
    }

    /// After a sync, a restore as of the cut has all that groups had committed before it.
    pub(super) fn sync_cut(&mut self) -> Verdict {
        let image = &self.model.metadata.image;
        let groups = image.topic(GROUPS).map(|topic| topic.id).filter(|_| self.can_cut_advance());
        let of_groups =
            self.copied_partitions().into_iter().filter(|id| Some(id.topic_id) == groups);
        let decided = of_groups.filter_map(|id| {
            let broker = &self.nodes[&image.partition(id)?.leader?].process()?.broker;
            Some((id, broker.readable_end(id, None, Isolation::ReadCommitted, false)?))
        });
        let decided: Vec<_> = decided.collect();
        if decided.is_empty() || !self.sync_cluster()? {
            return Ok(());
        }
        let backup = self.backup.as_ref().expect("the run has a bucket");
        let cut = backup.chains.cut_at(None);
        for (id, end) in decided {
            self.core.figures.check("group logs after a sync");
            let restored = cut.and_then(|cut| cut.position(id)).map_or(0, |it| it.end);
            require(restored >= end, "B28", || {
                format!(
                    "a sync of {id} up to {end} has succeeded, but the cut ends it at {restored}"
                )
            })?;
        }
        Ok(())
    }

    /// Whether all brokers report in time that the bucket has what was committed before this call.
    fn sync_cluster(&mut self) -> Result<bool, Violation> {
        let began_us = self.core.now_us();
        while self.core.now_us() < began_us + CUT_TIMEOUT_US {
            let running = self.model.metadata.image.brokers().filter(|it| !it.fenced);
            let (running, mut is_synced): (Vec<_>, _) = (running.map(|it| it.id).collect(), true);
            for &id in &running {
                let waited_us = self.core.now_us() - began_us;
                let mut request = DescribeBucketRequest::new(true);
                request.checked_within_ms = Some(waited_us * 9 / 10 / MS);
                let status = self.call(id, &request)?;
                is_synced &=
                    status.is_ok_and(|it| is_success(&it) && (it.lag_ms + 1) * MS < waited_us);
            }
            if is_synced && !running.is_empty() {
                return Ok(true);
            }
            self.wait(250 * MS)?;
        }
        Ok(false)
    }

    /// The first status of the partition's leader that `is_final`. `None` after the timeout or an election.
    fn sync_until(
        &mut self,
        partition: TopicPartition,
        is_final: impl Fn(&DescribeBucketResponse) -> bool,
    ) -> Result<Option<DescribeBucketResponse>, Violation> {
        let leadership = |world: &Self| {
            let assigned = world.model.metadata.partition(partition)?;
            Some((assigned.leader?, assigned.leader_epoch))
        };
        let (Some(led), began_us) = (leadership(self), self.core.now_us()) else { return Ok(None) };
        // The first sweep is then recent enough for all requests. A later one would follow the repair.
        self.wait(200 * MS)?;
        while self.core.now_us() < began_us + TIMEOUT_US {
            let mut request = DescribeBucketRequest::new(true);
            // Nine tenths, because the node's clock may run slower than the auditor's.
            request.checked_within_ms = Some((self.core.now_us() - began_us) * 9 / 10 / MS);
            let status = self.call(led.0, &request)?;
            if leadership(self) != Some(led) {
                break;
            }
            if let Some(status) = status.ok().filter(&is_final) {
                return Ok(Some(status));
            }
            let pause_us = self.core.draw(MS, 10 * MS);
            self.wait(pause_us)?;
        }
        Ok(None)
    }
}
