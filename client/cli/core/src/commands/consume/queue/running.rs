//! The jobs that one worker is running. A new delivery can show that one of them has lost its lock, before
//! its next renewal does. That job must end before the new one starts.

use std::{cell::RefCell, rc::Rc};

use tidemark_client::QueueRecord;
use tokio::sync::{Notify, watch};

#[derive(Default)]
pub(super) struct Running(RefCell<Vec<Rc<Job>>>);

struct Job {
    record: QueueRecord,
    superseded: Notify,
    /// Nothing is sent. It closes when the job ends.
    ended: watch::Receiver<()>,
}

/// A job's place among the running ones. Drop it when its processes have ended.
pub(super) struct Entry<'a> {
    running: &'a Running,
    job: Rc<Job>,
    _ended: watch::Sender<()>,
}

impl Running {
    /// Stops the jobs that a record supersedes, and waits until they have ended.
    pub(super) async fn enter(&self, record: &QueueRecord) -> Entry<'_> {
        let mut stale = self.0.borrow().clone();
        stale.retain(|earlier| record.supersedes(&earlier.record));
        let (sender, ended) = watch::channel(());
        let job = Rc::new(Job { record: record.clone(), superseded: Notify::new(), ended });
        self.0.borrow_mut().push(Rc::clone(&job));
        let entry = Entry { running: self, job, _ended: sender };
        for earlier in &stale {
            earlier.superseded.notify_one();
        }
        for earlier in &stale {
            let _closed = earlier.ended.clone().changed().await;
        }
        entry
    }
}

impl Entry<'_> {
    /// Returns when the job must stop.
    pub(super) async fn superseded(&self) {
        self.job.superseded.notified().await;
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        self.running.0.borrow_mut().retain(|job| !Rc::ptr_eq(job, &self.job));
    }
}
