//! Moves a node's events from its queue into the audit topic.
//!
//! The file `audit` in the data directory keeps the events that a stopping node could not store. It is
//! empty otherwise. Its presence also tells a start after a crash from the first start.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join;
use tidemark_protocol::{
    ErrorCode, Failure, Offset,
    messages::{AuditCall, AuditEvent},
};
use tidemark_runtime::disk::Disk;
use tidemark_security::audit::format;
use tidemark_storage::{DataDir, Disk as _, DiskError};
use tokio::time::{sleep, timeout};

use super::store;
use crate::broker::Broker;

const FILE: &str = "audit";
/// Room for a full queue whose text is all escaped.
const FILE_BYTES_MAX: usize = 32 << 20;
/// How often an idle writer looks for summaries of repeats, and at the topic's retention.
const TICK: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long a search and a shutdown wait for pending events.
pub(super) const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

type Directory = Arc<DataDir<Disk>>;

/// Takes over from the last process, and starts the writer. `was_clean`: whether that process shut
/// down gracefully.
pub async fn start(broker: &Arc<Broker>, data_dir: &Directory, was_clean: bool) {
    if !store::is_enabled(&broker.config) {
        return note_disabled(broker, data_dir).await;
    }
    let left = load(broker, data_dir).await;
    let is_first = left.is_none();
    let left = left.unwrap_or_default();
    let resumed = left.len() as u64;
    let (open_gaps, left): (Vec<_>, _) = left.into_iter().partition(is_open_gap);
    broker.audit_log.resume(left);
    for gap in open_gaps {
        broker.audit_log.record(gap);
    }
    if is_first {
        if let Err(error) = save(broker, data_dir, Vec::new()).await {
            tracing::info!(%error, "the audit log will not record a crash of this process");
        }
    } else if !was_clean {
        let reason = "the node did not shut down cleanly, and may not have stored its last events";
        broker.audit_log.record(broker.audit_log.gap(reason));
    }
    let (writing, data_dir) = (Arc::clone(broker), Arc::clone(data_dir));
    broker.tasks.spawn("audit", async move {
        let work = Box::pin(join(write_all(&writing, &data_dir, resumed), watch_disks(&writing)));
        writing.tasks.shutdown().or_stop(work).await;
    });
}

/// Leaves a gap event in the file for the next process that stores events.
async fn note_disabled(broker: &Broker, data_dir: &Directory) {
    if broker.tasks.sandbox.is_some() {
        return;
    }
    let mut events = load(broker, data_dir).await.unwrap_or_default();
    if events.iter().any(is_open_gap) {
        return;
    }
    let reason = "the node ran with `audit_retention` set to 0, and stored no events";
    events.push(broker.audit_log.gap(reason));
    if let Err(error) = save(broker, data_dir, events).await {
        tracing::info!(%error, "the audit log will not record that this process stored no events");
    }
}

/// A gap that lasts until it is recorded, and so has no time and no number yet.
fn is_open_gap(event: &AuditEvent) -> bool {
    event.sequence == 0
}

/// `resumed`: the number of events at the front of the queue that are also in the file.
async fn write_all(broker: &Broker, data_dir: &Directory, mut resumed: u64) {
    let log = &broker.audit_log;
    // An error means that the broker is stopping.
    drop(broker.is_current.subscribe().wait_for(|is_current| *is_current).await);
    loop {
        log.summarize(false);
        let events = log.next_batch();
        let count = events.len();
        if count == 0 {
            // After a failure the events are stored twice, which readers allow for.
            if std::mem::take(&mut resumed) > 0 {
                drop(save(broker, data_dir, Vec::new()).await);
            }
            if timeout(TICK, log.recorded.notified()).await.is_err() {
                store::apply_retention(broker).await;
                store::record_heartbeat(broker).await;
            }
        } else {
            match write(broker, events).await {
                Ok(stored_end) => log.complete(count, Some(stored_end)),
                Err(failure) => {
                    log.progress.send_modify(|progress| progress.problem = Some(failure.message));
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }
}

/// Records a gap for each broker that returns with a new data directory, because that broker cannot
/// know that it had events. Controllers do so, since one is always up when a broker registers.
async fn watch_disks(broker: &Broker) {
    if !broker.config.roles.is_controller() {
        return;
    }
    // Earlier metadata is history that the node replays.
    drop(broker.is_current.subscribe().wait_for(|is_current| *is_current).await);
    let (mut images, mut directories) = (broker.images.clone(), BTreeMap::new());
    loop {
        let image = Arc::clone(&images.borrow_and_update());
        for known in image.brokers() {
            if directories.insert(known.id, known.directory).is_some_and(|it| it != known.directory)
            {
                broker.audit_log.note_lost_disk(known.id);
            }
        }
        directories.retain(|id, _| image.broker(*id).is_some());
        drop(image);
        if images.changed().await.is_err() {
            return;
        }
    }
}

async fn write(broker: &Broker, events: Vec<AuditEvent>) -> Result<Offset, Failure> {
    store::ensure(broker).await?;
    Ok(store::ask_leader(broker, AuditCall::Append { events }).await?.stored_end)
}

/// Waits until all events so far are in the topic. Returns the offset below which they are.
pub async fn flush(broker: &Broker) -> Result<Offset, Failure> {
    if !store::is_enabled(&broker.config) {
        let message = "its setting `audit_retention` is 0, so its events are only in its log";
        return Err(Failure::new(ErrorCode::InvalidConfig, message));
    }
    // A starting node may have events of its last process.
    broker.require_current()?;
    let log = &broker.audit_log;
    log.summarize(true);
    let (target, mut progress) = (log.target(), log.progress.subscribe());
    drop(timeout(FLUSH_TIMEOUT, progress.wait_for(|progress| progress.done >= target)).await);
    let progress = progress.borrow();
    if progress.done >= target {
        return Ok(progress.stored_end);
    }
    let problem = progress.problem.as_deref().unwrap_or("the write has not completed");
    let message = format!("it has yet to store {} of them: {problem}", target - progress.done);
    Err(Failure::new(ErrorCode::Timeout, message))
}

/// Saves what is not in the topic for the next process. The writer must have ended.
pub async fn save_pending(broker: &Broker, data_dir: &Directory) -> Result<(), DiskError> {
    let events = broker.audit_log.take_pending();
    if events.is_empty() { Ok(()) } else { save(broker, data_dir, events).await }
}

/// The events in the file. `None` if there is no file.
async fn load(broker: &Broker, data_dir: &Directory) -> Option<Vec<AuditEvent>> {
    let (disk, path) = (data_dir.disk().clone(), data_dir.root().join(FILE));
    let read = move || disk.read_file(&path, FILE_BYTES_MAX);
    let (events, is_intact) = match broker.tasks.blocking().run("audit-load", read).await? {
        Ok(bytes) => {
            let bytes = bytes?;
            let lines = bytes.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
            let decoded: Vec<_> = lines.map(format::decode).collect();
            let is_intact = decoded.iter().all(Option::is_some);
            (decoded.into_iter().flatten().collect(), is_intact)
        }
        Err(_) => (Vec::new(), false),
    };
    if !is_intact {
        let reason = "the file `audit` with the node's unstored events was unreadable";
        broker.audit_log.record(broker.audit_log.gap(reason));
        drop(save(broker, data_dir, events.clone()).await);
    }
    Some(events)
}

async fn save(
    broker: &Broker,
    data_dir: &Directory,
    events: Vec<AuditEvent>,
) -> Result<(), DiskError> {
    let (disk, path) = (data_dir.disk().clone(), data_dir.root().join(FILE));
    let write = move || {
        let lines = events.iter().flat_map(|event| format::encode(event).into_iter().chain(*b"\n"));
        disk.write_file(&path, &lines.collect::<Vec<_>>())
    };
    broker.tasks.blocking().run("audit-save", write).await.unwrap_or(Ok(()))
}
