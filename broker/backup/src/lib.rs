//! Copies partitions and metadata to the bucket, removes offloaded records from local disks, and
//! restores backups.
//!
//! One task drives a [`Copier`] for each partition that this broker leads. Copying never delays
//! writes, but each consistent cut pauses them for up to one second. See
//! `docs/design/object-storage.md`.

mod catalog;
mod compacted;
mod consistent;
mod copier;
mod describe;
pub mod entry;
mod import;
mod offload;
mod outdated;
mod poll;
mod producers;
mod progress;
mod purge;
mod reconcile;
mod restore;
mod roll_call;
mod space;
mod upload;
mod verify;
mod wrong_store;

use std::{
    collections::BTreeMap, future::poll_fn, pin::Pin, sync::Arc, task::Poll, time::Duration,
};

use tidemark_bucket::{BucketError, Sweeper, consistent::ConsistentCut};
use tidemark_node::{
    Node,
    bucket::{BucketHandle, is_copied, is_copyable},
    coordinators::Coordinators,
    handover::catch_up,
};
use tidemark_protocol::{Failure, TopicPartition};
use tidemark_runtime::tasks::Shutdown;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, sleep_until, timeout},
};

use self::copier::Copier;

/// The maximum number of copier steps in progress. Half of them are reserved for urgent steps,
/// which a client may be waiting for, so that urgent steps do not queue behind uploads.
const STEPS_MAX: usize = 64;
/// The pause before a store that has failed its check is checked again, and the pause between
/// warnings.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_mins(1);
/// The minimum time between two scans of all partitions.
const SCAN_PAUSE: Duration = Duration::from_millis(20);
/// The interval at which this broker confirms with the active controller that its metadata is
/// current.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(5);

/// The node and its bucket, which all parts of the backup share.
#[derive(Clone, Copy)]
struct Context<'a> {
    node: &'a Node,
    handle: &'a BucketHandle,
}

impl Context<'_> {
    /// Must be called before objects are deleted that a listing shows as unreferenced. On success,
    /// this node's metadata and leaderships are current, and its store is the cluster's own.
    async fn prepare_deletion(self) -> Result<(), Failure> {
        catch_up(self.node, Instant::now() + CONTROLLER_TIMEOUT).await?;
        Ok(wrong_store::recheck(self).await?)
    }

    /// Records the other clusters whose restored topics have kept a sweep from deleting objects.
    fn note_claimants(self, sweeper: &Sweeper) {
        let others = sweeper.claimants().filter(|id| *id != self.node.cluster_id);
        self.handle
            .state()
            .claimants
            .extend(others.map(|id| (id.to_owned(), self.node.clock.now())));
    }
}

/// Runs until `shutdown`. What is not copied by then is left to the next leaders.
async fn run(coordinators: Arc<Coordinators>, shutdown: Shutdown) {
    let node = &*coordinators.node;
    let Some(handle) = &node.bucket else { return };
    let context = Context { node, handle };
    node.metrics.bucket().repaired(0);
    let writing = async {
        check_store(context).await;
        let (report, rounds) = watch::channel(None);
        let cutting = consistent::run(context, &coordinators, rounds);
        tokio::join!(
            biased;
            catalog::run(context, &report),
            cutting,
            space::run(context),
            wrong_store::watch(context),
            roll_call::attend(context)
        );
    };
    let backing_up = async {
        let lacks_producers = &Notify::new();
        tokio::join!(
            biased;
            writing,
            copy_partitions(context, lacks_producers),
            confirm_leaderships(context),
            producers::run(context, lacks_producers)
        )
    };
    shutdown.or_stop(Box::pin(backing_up)).await;
}

/// Returns when the store has shown that it honours conditional writes, is not ahead of this node, and
/// is the one that the node has used before.
async fn check_store(context: Context<'_>) {
    let Context { node, handle } = context;
    let mut warnings = Warnings::default();
    let mut is_store_sound = false;
    loop {
        let checked = if is_store_sound {
            Box::pin(check_contents(context)).await
        } else {
            handle.bucket.check(1).await.map(drop)
        };
        let Err(error) = checked else {
            if std::mem::replace(&mut is_store_sound, true) {
                break;
            }
            continue;
        };
        if warnings.is_due() {
            tracing::error!(%error, "nothing is copied to the bucket; retrying");
        }
        handle.state().check_problem = Some(error.to_string());
        sleep(CHECK_INTERVAL).await;
    }
    // A failure to read the newest cut is harmless: the records that a failover leaves uncopied
    // then only seem older than they are.
    let cut = ConsistentCut::newest(&handle.bucket, &node.cluster_id, None).await;
    let cut_ms = cut.ok().and_then(|it| it.document).map_or(0, |(cut, _)| cut.at_ms);
    {
        let mut state = handle.state();
        state.cut_ms = state.cut_ms.max(cut_ms);
        node.clock.date_events_from(state.cut_ms);
        (state.check_problem, state.is_writable) = (None, true);
    }
    handle.wake.notify_one();
    tracing::info!("the bucket has passed its check");
}

async fn check_contents(context: Context<'_>) -> Result<(), BucketError> {
    outdated::check(context).await?;
    wrong_store::check(context).await
}

/// Keeps advancing the time up to which this broker's leaders may call their manifests complete. A
/// heartbeat would not do, because a leader can be replaced without being fenced.
async fn confirm_leaderships(Context { node, handle }: Context<'_>) {
    let mut assigned = node.assigned.clone();
    while node.config.roles.is_broker() {
        let asked_ms = node.clock.wall_ms();
        if let Ok(index) = node.control.read_index().await
            && let applied = assigned.wait_for(|applied| *applied >= index)
            && timeout(CONFIRM_INTERVAL, applied).await.is_ok_and(|waited| waited.is_ok())
        {
            handle.state().unreplaced_ms = asked_ms;
        }
        sleep(CONFIRM_INTERVAL).await;
    }
}

async fn copy_partitions(context: Context<'_>, lacks_producers: &Notify) {
    let Context { node, handle } = context;
    // A partition's copier is `None` while a running step owns it.
    let mut copiers: BTreeMap<TopicPartition, Option<Copier>> = BTreeMap::new();
    let mut steps = Vec::new();
    let mut warnings = Warnings::default();
    let mut urgent = Vec::new();
    let mut regular = Vec::new();
    let mut assigned = node.assigned.clone();
    let mut scanned_at = Instant::now();
    let mut scan_at = scanned_at;
    loop {
        while let Some(id) = next_due(steps.len(), &mut urgent, &mut regular) {
            if let Some(mut copier) = copiers.get_mut(&id).and_then(Option::take) {
                steps.push(Box::pin(async move { (copier.step(context).await, copier) }));
            }
        }
        tokio::select! {
            biased;
            () = sleep_until(scan_at) => {
                handle.cache.expire();
                (urgent, regular) = scan(context, &mut copiers, lacks_producers);
                scanned_at = Instant::now();
                scan_at = scanned_at + handle.timing.tick;
            }
            (outcome, copier) = first_done(&mut steps) => {
                if let Err(problem) = outcome && warnings.is_due() {
                    let partition = copier.view.name();
                    tracing::warn!(%partition, problem, "cannot copy to the bucket; retrying");
                }
                let id = copier.view.id;
                if copier.has_backlog() {
                    regular.insert(0, id);
                }
                copiers.insert(id, Some(copier));
            }
            () = handle.wake.notified() => scan_at = scan_at.min(scanned_at + SCAN_PAUSE),
            Ok(()) = assigned.changed() => scan_at = scan_at.min(scanned_at + 5 * SCAN_PAUSE),
        }
    }
}

/// Returns the result of the first step that completes. The steps are polled in a fixed order: they
/// may wait for the same `watch` channel, which wakes them in random order, and a simulated run
/// must be repeatable.
async fn first_done<F: Future>(steps: &mut Vec<Pin<Box<F>>>) -> F::Output {
    poll_fn(|context| {
        for at in 0..steps.len() {
            if let Poll::Ready(output) = steps[at].as_mut().poll(context) {
                steps.remove(at);
                return Poll::Ready(output);
            }
        }
        Poll::Pending
    })
    .await
}

fn next_due(
    running: usize,
    urgent: &mut Vec<TopicPartition>,
    regular: &mut Vec<TopicPartition>,
) -> Option<TopicPartition> {
    let urgent = urgent.pop_if(|_| running < STEPS_MAX);
    urgent.or_else(|| regular.pop_if(|_| running < STEPS_MAX / 2))
}

/// Gives each partition that this broker leads a copier for its leader epoch. Returns two lists of
/// the partitions that have a step due, the urgent and the regular ones. In each list, the
/// partition that has waited longest is last.
fn scan(
    context: Context<'_>,
    copiers: &mut BTreeMap<TopicPartition, Option<Copier>>,
    lacks_producers: &Notify,
) -> (Vec<TopicPartition>, Vec<TopicPartition>) {
    let Context { node, handle } = context;
    copiers.retain(|_, copier| copier.as_ref().is_none_or(Copier::leads));
    let image = node.image();
    let began_ms = node.clock.wall_ms();
    for view in node.partitions.all() {
        if view.lacks_producers() {
            lacks_producers.notify_one();
        }
        if let Ok(epoch) = view.leader_epoch(None)
            && is_copyable(&view.topic)
        {
            if image.topic_by_id(view.id.topic_id).is_none_or(|topic| is_copied(topic)) {
                handle.observe(&view, &node.clock);
            } else {
                view.remote.lead(Some(epoch), |it| it.progress.skip());
            }
            copiers.entry(view.id).or_insert_with(|| Some(Copier::new(context, view, epoch)));
        }
    }
    handle.state().scanned_ms = began_ms;
    let idle = copiers.values().flatten();
    let mut due: Vec<_> = idle.filter(|copier| copier.is_due(context)).collect();
    due.sort_by_key(|copier| std::cmp::Reverse(copier.stepped_at));
    let (urgent, regular): (Vec<_>, Vec<_>) =
        due.into_iter().partition(|copier| copier.is_awaited() || copier.is_of_registry());
    let ids = |copiers: Vec<&Copier>| copiers.into_iter().map(|it| it.view.id).collect();
    (ids(urgent), ids(regular))
}

/// Limits the rate of warnings, because an outage of the store fails every partition.
#[derive(Default)]
struct Warnings(Option<Instant>);

impl Warnings {
    fn is_due(&mut self) -> bool {
        let is_due = self.0.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL);
        if is_due {
            self.0 = Some(Instant::now());
        }
        is_due
    }
}
