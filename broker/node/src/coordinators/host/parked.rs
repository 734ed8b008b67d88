//! Requests that wait until their coordinator has loaded its log, or has learned of a new topic.
//!
//! They are queued in arrival order and handled once, so a commit cannot overwrite a later one,
//! even from another connection.

use tidemark_coordinator::Now;
use tidemark_protocol::{ErrorCode, Failure, PartitionIndex};

use super::{Coordinator, Host, Reply, State, index};

/// Longest wait of a request. After it the client is told that the coordinator is loading.
pub(super) const PARKED_MAX_MS: u64 = 1_000;
/// Most requests that wait for one coordinator.
pub(super) const PARKED_MAX: usize = 1024;

pub(super) struct Parked<C: Coordinator> {
    pub(super) until_ms: u64,
    request: C::Request,
    reply: Reply<C>,
}

impl<C: Coordinator> Parked<C> {
    pub(super) fn refuse(self, why: &Failure) {
        // An error: the client has disconnected.
        drop(self.reply.send(Err(why.clone())));
    }
}

impl<C: Coordinator> Host<C> {
    /// Passes a request on to its coordinator as soon as that is ready for it.
    pub(super) fn request_when_ready(
        &mut self,
        now: Now,
        partition: PartitionIndex,
        request: C::Request,
        reply: Reply<C>,
    ) {
        let needs_metadata = self.metadata_due_ms.is_some()
            && (self.has_new_coordinator
                || !self.metadata.as_ref().is_some_and(|(view, _)| C::is_covered(&request, view)));
        if needs_metadata {
            self.metadata_due_ms = Some(now.mono_ms);
        }
        let is_early = needs_metadata || self.has_parked(partition);
        match self.serving(partition) {
            Ok(active) if !is_early => active.request(now, request, reply),
            Err(failure) if failure.code != ErrorCode::CoordinatorLoading => {
                drop(reply.send(Err(failure)));
            }
            Ok(_) | Err(_) => self.park(now, partition, request, reply),
        }
    }

    pub(super) fn has_parked(&self, partition: PartitionIndex) -> bool {
        self.slots.get(partition as usize).is_some_and(|slot| !slot.parked.is_empty())
    }

    /// Whether this broker leads the partition, and is reading its log or about to.
    pub(super) fn is_loading(&self, partition: PartitionIndex) -> bool {
        self.slots.get(partition as usize).is_some_and(|slot| {
            let view = slot.partition.as_ref().map(|(view, _)| view);
            let is_led = view.is_some_and(|view| view.leader_epoch(None).is_ok());
            is_led && matches!(slot.state, State::Away | State::Loading { .. })
        })
    }

    pub(super) fn park(
        &mut self,
        now: Now,
        partition: PartitionIndex,
        request: C::Request,
        reply: Reply<C>,
    ) {
        let queue = &mut self.slots[partition as usize].parked;
        let parked = Parked { until_ms: now.mono_ms + PARKED_MAX_MS, request, reply };
        if queue.len() < PARKED_MAX {
            return queue.push_back(parked);
        }
        let message =
            format!("{PARKED_MAX} requests are already queued for {}/{partition}", C::TOPIC);
        parked.refuse(&Failure::new(ErrorCode::CoordinatorLoading, message));
    }

    /// Passes the parked requests on if the coordinator serves. Otherwise refuses those that have
    /// waited long enough, or all if it will not be loaded here.
    pub(super) fn unpark(&mut self, now: Now, at: usize) {
        let slot = &mut self.slots[at];
        if slot.parked.is_empty() {
            return;
        }
        if let State::Serving(active) = &mut slot.state {
            // A client that is gone has no use for its request.
            for one in slot.parked.drain(..).filter(|one| !one.reply.is_closed()) {
                active.request(now, one.request, one.reply);
            }
        } else if let Err(why) = self.serving(index(at)) {
            let is_loading = why.code == ErrorCode::CoordinatorLoading;
            let is_over = |one: &mut Parked<C>| !is_loading || one.until_ms <= now.mono_ms;
            while let Some(one) = self.slots[at].parked.pop_front_if(is_over) {
                one.refuse(&why);
            }
        }
    }
}
