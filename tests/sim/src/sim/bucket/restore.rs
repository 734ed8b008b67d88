//! B12, the epilogue of a run with a bucket: all disks are lost, and an operator restores a new cluster
//! from the bucket as it was at some moment. The store fails requests meanwhile, and brokers are killed.

use std::{collections::BTreeMap, ops::Range};

use tidemark_bucket::restore::End;
use tidemark_controller::{BucketConfig, Command, DeleteTopic, FeatureLevel, Submission};
use tidemark_protocol::{
    ErrorCode, Failure, NodeId, Offset, TopicId, TopicPartition,
    batch::{BatchBuilder, Record, batches},
    compression::Compression,
    messages::{
        Acks, ControllerCommandRequest, Durability, FetchPartition, InitProducerIdRequest,
        Isolation, OffsetQuery, ProducePartition, ProduceRequest, RestoreRequest, RestoreResponse,
        RestoreStep, RestoredState,
    },
};

use super::{
    CLUSTER_ID, Source,
    consistent::is_during_commit,
    plans::{OpenTransactions, Wanted},
    store::StoreCondition,
};
use crate::{
    oracle::{
        Verdict, Violation,
        bucket::{delivered, gaps},
        require, violation,
    },
    sim::{
        calls::{Called, RESTORE_TIMEOUT_MS, TIMEOUT_MS},
        core::{MS, Micros, SECOND},
        heal::RunError,
        shape::is_plain,
        trace::Who,
        world::{EPOCH_MS, World},
    },
};

const RESTORED_ID: &str = "restored";
/// How long the operator retries a request.
const RETRY_TIMEOUT_US: Micros = 90 * SECOND;

/// A partition of the new cluster, and the offsets of its source that it must contain.
#[derive(Clone)]
pub(super) struct Restored {
    pub(super) source: TopicPartition,
    pub(super) id: TopicPartition,
    pub(super) offsets: Range<Offset>,
    /// How many of the last offsets are markers that the restore adds. The source has other records there.
    pub(super) markers: u64,
    /// Records that were deleted before they were copied.
    pub(super) gaps: Vec<Range<Offset>>,
    /// The partition is compacted, and the restore reports that its state of that time is gone.
    pub(super) is_beyond_history: bool,
    /// It ends at a cut whose state the backup no longer has. B25 checks that this is reported.
    pub(super) is_expired_cut: bool,
    pub(super) is_at_cut: bool,
}

impl World {
    pub(super) fn destroy_and_restore(&mut self, awaits_sweeps: bool) -> Result<(), RunError> {
        self.audit_retained_cuts().map_err(RunError::Safety)?;
        let source = self.destroy_cluster()?;
        let at_ms = if self.core.chance(400) {
            // For all that the bucket shows, the store has refused every write since the snapshot.
            (EPOCH_MS + source.taken_us / MS + self.core.draw(0, 40_000)).cast_signed()
        } else {
            self.draw_time(source.taken_us)
        };
        let is_during_commit = source.chains.cut_at(None).is_some_and(|cut| is_during_commit(cut));
        let at_ms = (self.core.chance(300) && !is_during_commit).then_some(at_ms);
        if at_ms.is_none() && (self.core.chance(300) || is_during_commit) {
            self.choose_consistent_cut(&source)?;
        }
        let step = |world: &mut Self, step| world.restore_step(Some(CLUSTER_ID), step);
        let restored = &mut self.backup().restored;
        restored.end = at_ms.map_or(restored.end, End::Time);
        let plan = step(self, RestoreStep::Plan { after: String::new() })?;
        self.note_basis(&source, &plan)?;
        let topics: Vec<_> = plan.topics.iter().map(|it| (it.id, it.name.clone())).collect();
        let survey = step(self, RestoreStep::Survey { topics: topics.clone() })?;
        if let Some(at_ms) = at_ms {
            self.check_survey(&source, at_ms, &survey).map_err(RunError::Safety)?;
            self.check_plan(&source, at_ms, &plan).map_err(RunError::Safety)?;
        }
        let cut_ms = survey.cut_ms;
        self.core.note(Who::World, "restore", [0, 0], || format!("at {at_ms:?}, cut {cut_ms:?}"));
        step(self, RestoreStep::Schemas)?;
        self.register_after_restore()?;
        let restore_rest = |world: &mut Self| {
            step(world, RestoreStep::Access)?;
            (0..plan.group_partitions).try_for_each(|partition| {
                step(world, RestoreStep::Groups { partition, topic: None }).map(drop)
            })
        };
        let is_hasty = self.core.chance(500);
        if is_hasty {
            // The later steps follow at once, and one node does not know the topics yet.
            let id = *self.core.random.pick(&self.shape.nodes);
            let held_us = self.core.draw(500 * MS, 4 * SECOND);
            self.hold_metadata(id, held_us);
        }
        step(self, RestoreStep::Topics { topics: topics.clone() })?;
        if is_hasty {
            restore_rest(self)?;
        }
        if self.core.chance(500) {
            // Restart a node while compacted topics are still being downloaded.
            let (id, pause_us) =
                (*self.core.random.pick(&self.shape.nodes), self.core.draw(0, 300 * MS));
            self.wait(pause_us).and_then(|()| self.crash_and_restart(id))?;
        }
        let mut restored = Vec::new();
        for (id, name) in &topics {
            restored.extend(self.measure((*id, name), &source)?);
        }
        restored.iter().try_for_each(|it| self.read_back(it))?;
        if !is_hasty {
            restore_rest(self)?;
        }
        self.compare_groups(&source, &restored)?;
        if restored.is_empty() {
            return Ok(());
        }
        self.check_new_cluster(&restored)?;
        self.core.figures.check("restored clusters");
        if awaits_sweeps { self.outlive_source(&restored) } else { Ok(()) }
    }

    /// Checks which cut the first step has chosen, and makes the later ones use it too.
    fn note_basis(&mut self, source: &Source, plan: &RestoreResponse) -> Verdict {
        let wanted = &mut self.backup().restored;
        if wanted.end == End::Cut {
            return Ok(());
        }
        wanted.cut =
            plan.consistent_cut.and_then(|number| source.chains.cuts.get(&number).cloned());
        wanted.start_ms = plan.cut_ms;
        let is_right = match wanted.at_ms() {
            // Cuts are out of order if the broker with the slowest clock has joined between them.
            Some(at_ms) => plan.cut_ms.is_some_and(|cut_ms| cut_ms <= at_ms),
            None => wanted.cut.as_ref() == source.chains.cut_at(None),
        };
        require(is_right, "B12", || format!("{wanted:?} is not based on the last cut before it"))
    }

    /// Destroys all disks and starts a new cluster on empty ones. Returns the manifests of the old
    /// cluster.
    fn destroy_cluster(&mut self) -> Result<Source, Violation> {
        self.core.note(Who::World, "all disks burn", [0, 0], String::new);
        for node in self.nodes.values_mut() {
            node.lose_power(&mut self.core, &mut self.net);
            node.wipe(&mut self.core);
            (node.cluster_id, node.level) = (RESTORED_ID, FeatureLevel::LATEST);
        }
        self.founders = self.shape.controllers.iter().map(|id| self.nodes[id].voter()).collect();
        self.quorum_leaders = Some(BTreeMap::new());
        let backup = self.backup();
        let (objects, source) = backup.snapshot.take().expect("one is taken before");
        backup.chains = source.chains.succeeded_by(RESTORED_ID);
        backup.store.lock().objects = objects;
        backup.store.lock().queued.clear();
        backup.store.lock().damaged.clear();
        if backup.shape.has_faults {
            self.set_store_condition(StoreCondition::Flaky(20), 15 * SECOND);
        }
        self.shape.nodes.clone().into_iter().try_for_each(|id| self.start_restored(id))?;
        Ok(source)
    }

    fn start_restored(&mut self, id: NodeId) -> Verdict {
        let node = self.nodes.get_mut(&id).expect("the node exists");
        let voters = self.founders.contains(&node.voter()).then(|| self.founders.clone());
        let started = node.start(&mut self.core, &mut self.net, &self.shape, voters);
        started.map_err(|error| violation("start", format!("node {id} does not start: {error}")))
    }

    /// Kills and restarts a node. It often stays down long enough for others to take over its
    /// partitions.
    fn crash_and_restart(&mut self, id: NodeId) -> Verdict {
        self.core.note(Who::Node(id), "crash", [0, 0], String::new);
        self.nodes.get_mut(&id).expect("the node exists").crash(&mut self.core, &mut self.net);
        let down_us = self.core.draw(0, 2 * self.shape.session_timeout_ms * MS);
        self.wait(down_us)?;
        self.start_restored(id)
    }

    /// Retries a request until it succeeds, at the partition's leader if one is known, and
    /// otherwise at a random node.
    pub(in crate::sim) fn retry<T>(
        &mut self,
        partition: Option<TopicPartition>,
        mut attempt: impl FnMut(&mut Self, NodeId) -> Called<T>,
    ) -> Result<T, RunError> {
        let deadline_us = self.core.now_us() + RETRY_TIMEOUT_US;
        loop {
            let leader =
                partition.and_then(|id| self.backup().chains.image().partition(id)?.leader);
            let node = leader.unwrap_or_else(|| *self.core.random.pick(&self.shape.nodes));
            match attempt(self, node).map_err(RunError::Safety)? {
                Ok(response) => return Ok(response),
                Err(failure) if self.core.now_us() > deadline_us => {
                    let text =
                        format!("the restored cluster keeps failing for {partition:?}: {failure}");
                    return Err(RunError::Liveness(violation("B12", text)));
                }
                Err(_) => self.wait(100 * MS).map_err(RunError::Safety)?,
            }
        }
    }

    fn restore_step(
        &mut self,
        source: Option<&str>,
        step: RestoreStep,
    ) -> Result<RestoreResponse, RunError> {
        let own = Wanted::default();
        let wanted = if source == Some(CLUSTER_ID) { &self.backup().restored } else { &own };
        let number = wanted.cut.as_ref().map(|cut| cut.number);
        let mut request = RestoreRequest::new(
            source.map(str::to_owned),
            wanted.at_ms(),
            step,
            RESTORE_TIMEOUT_MS,
        );
        // A restore of an earlier state may be beyond the retained history. The oracles allow for that.
        (request.accepts_shortfalls, request.allows_open) = (wanted.end != End::Newest, true);
        (request.state, request.base_cut) = match wanted.end {
            End::Cut => (RestoredState::Consistent { number }, None),
            End::Newest | End::Time(_) => (RestoredState::Latest, number),
        };
        self.retry(None, |world, node| world.call(node, &request))
    }

    /// The id and the number of partitions of a topic that has just been restored.
    fn restored_topic(&mut self, name: &str) -> Result<(TopicId, u32), RunError> {
        let topic =
            self.backup().chains.image().topic(name).map(|it| (it.id, it.partition_count()));
        topic.ok_or_else(|| RunError::Safety(violation("B12", format!("{name} was not created"))))
    }

    /// Checks that the partitions of a restored topic have the planned offsets, and returns them.
    fn measure(
        &mut self,
        (from, name): (TopicId, &str),
        source: &Source,
    ) -> Result<Vec<Restored>, RunError> {
        let ((topic_id, count), mut restored) = (self.restored_topic(name)?, Vec::new());
        for partition in 0..count {
            let id = TopicPartition { topic_id, partition };
            let mut list =
                |query| self.retry(Some(id), |it, node| it.list_offset(node, id, (query, 0)));
            let (end, start) = (list(OffsetQuery::Latest)?, list(OffsetQuery::Earliest)?);
            let from = TopicPartition { topic_id: from, partition };
            let (planned, expires) = (self.expect((from, id), source)?, self.has_retention(id));
            require(!expires || self.backup().restored.at_ms().is_none(), "B15", || {
                format!("{name} is restored to a time, and retention deletes its records again")
            })?;
            let offsets = &planned.offsets;
            require(end == offsets.end && (start == offsets.start || expires), "B12", || {
                format!("{from} is restored with {start}..{end}; the bucket has {offsets:?}")
            })?;
            // A restore of the newest state, or by time, can end at the cut in single partitions.
            let backup = self.backup();
            if let Some(cut) = backup.restored.cut.as_ref().filter(|_| planned.is_at_cut) {
                backup.tiers.end_at_cut(from, cut);
            }
            restored.push(planned);
        }
        Ok(restored)
    }

    /// Plans the restore of a partition, and checks that plan.
    fn expect(
        &self,
        (from, id): (TopicPartition, TopicPartition),
        source: &Source,
    ) -> Result<Restored, Violation> {
        let backup = self.backup.as_ref().expect("the run has a bucket");
        let plan = backup.plan(from, &backup.restored)?;
        let position = backup.restored.position(from).cloned().unwrap_or_default();
        let (mut offsets, mut markers) = (plan.state.start..plan.state.end, 0);
        if plan.is_at_cut && !offsets.is_empty() {
            markers = position.open.len() as u64;
        }
        match backup.restored.end {
            End::Cut => offsets = position.start..position.end,
            End::Time(_) => {
                drop(backup.check_by_time(&self.model, from, &backup.restored, source.taken_us)?);
            }
            End::Newest => {
                let newest = source.chains.newest(from).map(|link| &link.manifest);
                let copied = newest.map_or(0..0, |manifest| manifest.start..manifest.end);
                let is_right =
                    offsets.start <= copied.start.max(position.start) && offsets.end == copied.end;
                require(is_right, "B12", || {
                    format!("{from} would be restored with {offsets:?}; the bucket has {copied:?}")
                })?;
            }
        }
        let topic = self.model.metadata.image.topic_by_id(from.topic_id);
        let is_imported = backup
            .chains
            .image()
            .topic_by_id(id.topic_id)
            .is_some_and(|it| !BucketConfig::of(&it.given).may_offload);
        if !plan.is_at_cut && !is_imported {
            markers = backup.open_transactions(from, &plan)?.len() as u64;
        }
        offsets.end += markers;
        let is_beyond_history =
            topic.is_some_and(|it| it.config.cleanup_policy.compact) && plan.history_ms.is_some();
        let gaps = gaps(&backup.entries(&plan)?);
        let is_expired_cut =
            plan.is_at_cut && plan.history_ms.is_some() && backup.restored.at_ms().is_some();
        Ok(Restored {
            source: from,
            id,
            offsets,
            markers,
            gaps,
            is_beyond_history,
            is_expired_cut,
            is_at_cut: plan.is_at_cut,
        })
    }

    pub(super) fn has_retention(&mut self, id: TopicPartition) -> bool {
        let topic = self.backup().chains.image().topic_by_id(id.topic_id);
        let deleting = topic.filter(|it| it.config.cleanup_policy.delete);
        deleting.is_some_and(|it| crate::oracle::bucket::has_retention(&it.config))
    }

    /// Compares what a `read_committed` consumer gets with what was committed in the source.
    pub(super) fn read_back(&mut self, restored: &Restored) -> Result<(), RunError> {
        let Restored { source, id: partition, offsets, markers, gaps, .. } = restored.clone();
        let (mut start, mut offset, mut records) =
            (offsets.start, offsets.start, Vec::<Record>::new());
        let (has_retention, mut open) =
            (self.has_retention(partition), OpenTransactions::default());
        while offset < offsets.end {
            let fetched = self.retry(Some(partition), |world, node| {
                let wanted =
                    FetchPartition { partition, leader_epoch: None, offset, max_bytes: 1 << 20 };
                Ok(match world.fetch((node, None), wanted, Isolation::ReadCommitted)? {
                    Err(failure)
                        if failure.code == ErrorCode::OffsetOutOfRange && has_retention =>
                    {
                        world.list_offset(node, partition, (OffsetQuery::Earliest, 0))?.map(Err)
                    }
                    Ok((_, bytes)) if bytes.is_empty() => {
                        Err(Failure::new(ErrorCode::Timeout, "no records"))
                    }
                    fetched => fetched.map(Ok),
                })
            })?;
            match fetched {
                Ok((found, bytes)) => {
                    let aborted = found.stable.map_or_default(|it| it.aborted);
                    let read = delivered(&bytes, &aborted, &(offset..offsets.end));
                    let (some, next) = read.map_err(RunError::Safety)?;
                    records.extend(some);
                    open.follow(batches(bytes).flatten().filter(|it| it.header.base_offset < next));
                    offset = next;
                }
                Err(earliest) => {
                    (start, offset, records) = (earliest, earliest, Vec::new());
                    open = OpenTransactions::default();
                }
            }
        }
        // A gap may have had the marker.
        require(open.len() == 0 || !gaps.is_empty(), "B30", || {
            format!("{partition} is restored with {offsets:?}, and has no marker for {open:?}")
        })
        .map_err(RunError::Safety)?;
        let Self { backup: Some(backup), model, core, .. } = self else { return Ok(()) };
        core.figures.happened_times("restored records", records.len() as u64);
        let source_end = offsets.end - markers;
        let offsets = start.min(source_end)..source_end;
        backup
            .tiers
            .restored(model, (source, &offsets), (&records, &gaps), !restored.is_expired_cut)
            .map_err(RunError::Safety)
    }

    /// Checks that the new cluster issues new producer ids, accepts writes, and still serves the
    /// restored records after a change of leader.
    fn check_new_cluster(&mut self, restored: &[Restored]) -> Result<(), RunError> {
        let request = InitProducerIdRequest { timeout_ms: TIMEOUT_MS, transaction: None };
        let id = self.retry(None, |world, node| world.call(node, &request))?.producer.producer_id;
        let is_new = id.cast_unsigned() >= self.model.metadata.image.next_producer_id();
        require(is_new, "B12", || format!("producer id {id} is used again"))
            .map_err(RunError::Safety)?;
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(
            (EPOCH_MS + self.core.now_ms()).cast_signed(),
            Some(b"new"),
            Some(b"record"),
            &[],
        );
        let batch = builder.build().expect("a small record is a batch");
        let batch_bytes = u32::try_from(batch.len()).expect("it is small");
        for &Restored { id: partition, ref offsets, .. } in restored {
            let request = ProduceRequest {
                acks: Acks::All,
                durability: Durability::Topic,
                timeout_ms: TIMEOUT_MS,
                partitions: vec![ProducePartition { partition, leader_epoch: None, batch_bytes }],
                transactional_id: None,
            };
            let receipt = self.retry(Some(partition), |world, node| {
                Ok(world
                    .call_with(node, &request, &batch)?
                    .and_then(|mut it| it.partitions.remove(0)))
            })?;
            let text =
                || format!("{partition} is restored with {offsets:?}, and writes {receipt:?}");
            require(receipt.base_offset >= offsets.end, "B12", text).map_err(RunError::Safety)?;
        }
        let id = *self.core.random.pick(&self.shape.nodes);
        let image = self.backup().chains.image();
        let is_led =
            |it: &&Restored| image.partition(it.id).is_some_and(|it| it.leader == Some(id));
        let led: Vec<_> = restored.iter().filter(is_led).collect();
        self.crash_and_restart(id).map_err(RunError::Safety)?;
        led.into_iter().try_for_each(|it| self.read_back(it))
    }

    /// Checks that a topic that is restored within the cluster keeps its records after its source
    /// is deleted and swept.
    fn outlive_source(&mut self, restored: &[Restored]) -> Result<(), RunError> {
        let mut topics = self.backup().chains.image().topics();
        let Some(topic) = topics.find(|it| is_plain(&it.name)).cloned() else { return Ok(()) };
        drop(topics);
        let shape = self.backup().shape;
        self.wait(4 * shape.lag_ms * MS).map_err(RunError::Safety)?;
        self.restore_step(None, RestoreStep::PlanTopic { name: topic.name.to_string() })?;
        let step = RestoreStep::Topics { topics: vec![(topic.id, "again".to_owned())] };
        self.restore_step(Some(RESTORED_ID), step)?;
        let hides_claims = self.core.chance(500);
        self.core.figures.fault_times("incomplete listings", hides_claims.into());
        self.backup().store.lock().hides_claims = hides_claims;
        let command = Command::DeleteTopic(DeleteTopic::by_name(&topic.name));
        let command = Submission::Command(command).encode();
        let request = ControllerCommandRequest { command, timeout_ms: TIMEOUT_MS };
        self.retry(None, |world, node| {
            let deleted = world.call(node, &request)?.map(drop);
            Ok(deleted.or_else(|it| {
                if it.code == ErrorCode::UnknownTopicOrPartition { Ok(()) } else { Err(it) }
            }))
        })?;
        self.wait((shape.keep_deleted_ms + 5 * shape.grace_ms()) * MS).map_err(RunError::Safety)?;
        let (topic_id, _) = self.restored_topic("again")?;
        self.core.figures.check("topics that outlive their source");
        restored.iter().filter(|it| it.id.topic_id == topic.id).try_for_each(|it| {
            self.read_back(&Restored { id: TopicPartition { topic_id, ..it.id }, ..it.clone() })
        })
    }
}
