//! Forced recovery: makes one stopped controller the only voter of a new generation, and lets the
//! other controllers return to it. See `docs/design/controller.md`.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use tidemark_protocol::{NodeId, PartitionIndex, messages::VoterId};
use tidemark_storage::Disk;

use super::{RaftQuorum, entry};
use crate::{
    image::Image,
    quorum::{
        Boxed, QuorumConfig, QuorumError,
        generation::{Superseded, next_generation},
        membership::{Membership, raft_id},
        snapshots::{Snapshot, Snapshots},
    },
    recovery::Survival,
};

/// What a forced recovery from one controller would keep.
#[derive(Debug)]
pub struct RecoveryPlan {
    /// The term of the last entry, and the exclusive end of the log. The best survivor has the
    /// highest term and, among those, the longest log.
    pub last_term: u64,
    pub log_end_index: u64,
    /// The other voters and learners. They lose their place in the quorum.
    pub lost: Vec<NodeId>,
    /// Every partition, by topic name and index.
    pub partitions: Vec<(Arc<str>, PartitionIndex, Survival)>,
    snapshot: Snapshot,
}

impl<D: Disk> RaftQuorum<D> {
    /// Plans a forced recovery. It changes no more in `dir` than a start does.
    pub fn plan_recovery(disk: D, dir: &Path, me: VoterId) -> Result<RecoveryPlan, QuorumError> {
        let (quorum, image) = Self::open(disk, dir, me, QuorumConfig::default())?;
        quorum.plan(image, quorum.me, |image, lost| Ok(image.recovered(me.node, lost)))
    }

    /// Plans a separate cluster from a copy of a controller's metadata. `controllers` has the host and
    /// port of each of its controllers. The plan is for an empty directory that belongs to `me`.
    pub fn plan_new_cluster(
        disk: D,
        dir: &Path,
        me: VoterId,
        controllers: &BTreeMap<NodeId, (String, u16)>,
    ) -> Result<RecoveryPlan, QuorumError> {
        let (quorum, image) = Self::open(disk, dir, me, QuorumConfig::default())?;
        let mut plan = quorum
            .plan(image, me, |image, others| image.separated(me.node, others, controllers))?;
        plan.lost.retain(|node| !controllers.contains_key(node));
        plan.partitions = plan.snapshot.image.survivals(me.node, &plan.lost);
        Ok(plan)
    }

    /// `next` gets the image with all stored entries, and the other members of the quorum.
    fn plan(
        &self,
        mut image: Image,
        me: VoterId,
        next: impl Fn(&Image, &[NodeId]) -> Result<Image, Boxed>,
    ) -> Result<RecoveryPlan, QuorumError> {
        let dir = &self.disk.dir;
        let mut plan = || -> Result<RecoveryPlan, Boxed> {
            let store = self.node.store();
            if store.last() == 0 {
                return Err("this node has never received the metadata; choose a controller that \
                            was a voter"
                    .into());
            }
            // The lost leader may have committed and acted on any entry that this node has stored.
            for index in self.applied + 1..=store.last() {
                let content = entry::content(store.get(index).expect("it is in the log"))?;
                image.apply(entry::metadata_index(index), &content.into_records())?;
            }
            if let Some(defaults) = image.defaults_of_raise() {
                image.set_topic_defaults(defaults)?;
            }
            let image = image.clone().raised_to_minimum();
            let members = self.membership.voters().chain(self.membership.learners());
            let mut lost: Vec<_> = members.map(|(_, voter)| voter.node).collect();
            lost.retain(|node| *node != me.node);
            lost.sort_unstable();
            lost.dedup();
            let term = next_generation(self.node.raft.term)
                .ok_or("the quorum has been recovered too often; export the topics instead")?;
            let alone = Membership::new(&[me], &[]).expect("one voter is a quorum");
            Ok(RecoveryPlan {
                last_term: store.term_at(store.last()).expect("the last entry has a term"),
                log_end_index: store.last(),
                partitions: image.survivals(me.node, &lost),
                snapshot: Snapshot::of(&next(&image, &lost)?, term, &alone),
                lost,
            })
        };
        plan().map_err(|source| QuorumError::new(format!("recover from {}", dir.display()), source))
    }

    /// Carries out a plan that was made for `dir`, atomically: the next start installs the new
    /// generation like a leader's snapshot.
    pub fn recover(disk: &D, dir: &Path, plan: &RecoveryPlan) -> Result<(), QuorumError> {
        Snapshots::new(disk, dir).store_received(&plan.snapshot).map_err(|source| {
            QuorumError::new(format!("store the new quorum in {}", dir.display()), source)
        })
    }

    /// Lets a [`Superseded`] controller start again without a vote. Its metadata is moved aside, to
    /// the returned directory. A successor of `me` may rejoin too, so that earlier releases can open
    /// the directory. Any other controller is refused, because it would forget its votes.
    pub fn rejoin(disk: &D, dir: &Path, me: VoterId) -> Result<PathBuf, QuorumError> {
        let aside = |number: u32| dir.with_file_name(format!("metadata-superseded-{number}"));
        let rejoin = || -> Result<PathBuf, Boxed> {
            let mut earlier = 0;
            while disk.exists(&aside(earlier + 1))? {
                earlier += 1;
            }
            if earlier > 0 && Self::is_empty(disk, dir)? {
                // An interrupted attempt has moved it already.
                return Ok(aside(earlier));
            }
            match Self::open(disk.clone(), dir, me, QuorumConfig::default()) {
                Err(error) if error.source.is::<Superseded>() => {}
                Err(error) => return Err(error.into()),
                Ok((quorum, _)) if quorum.has_replaced(me) => {}
                Ok(_) => {
                    return Err(
                        "no recovered quorum has rejected this node; start it as usual".into()
                    );
                }
            }
            disk.rename(dir, &aside(earlier + 1))?;
            disk.sync_dir(dir.parent().ok_or("it has no parent directory")?)?;
            Ok(aside(earlier + 1))
        };
        let attempt = format!("discard the metadata in {}", dir.display());
        let moved = rejoin().map_err(|source| QuorumError::new(attempt, source))?;
        Self::bootstrap(disk.clone(), dir, me, &[])?;
        Ok(moved)
    }

    /// Whether this controller votes, and the quorum has removed `predecessor`.
    fn has_replaced(&self, predecessor: VoterId) -> bool {
        self.membership.is_voter(self.my_id)
            && !self.is_only_voter()
            && self.membership.get(raft_id(&predecessor)).is_none()
    }

    /// Whether this controller has failed because it is [`Superseded`].
    pub fn is_superseded(&self) -> bool {
        self.generation().is_some_and(|own| own < super::generation(self.disk.votes.vote().term))
    }
}
