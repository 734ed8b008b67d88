//! Subscribe: the subscriptions of one connection, their credit and their pushes.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use tidemark_connection::{Reply, Started};
use tidemark_protocol::{
    ErrorCode, Failure,
    api::Api,
    frame::Frame,
    messages::{PushHeader, SubscribeRequest, SubscribeResponse},
};
use tidemark_runtime::tasks::Shutdown;
use tidemark_service::{
    broker::Broker,
    subscribe::{self, Credit, Gone, Pushes},
};
use tidemark_storage::disk::FileSlice;
use tokio::sync::{mpsc, oneshot};

use crate::{
    NativeHandler,
    reply::{Replier, decode, encode_push, ready},
};

/// The maximum number of subscriptions on one connection.
const SUBSCRIPTIONS_MAX: usize = 256;

/// The subscriptions of one connection, which end when it closes.
pub(super) struct Subscriptions {
    active: HashMap<u32, Active>,
    pushes: mpsc::Sender<Reply>,
    /// The signal that stops all subscriptions of the connection.
    stop: Shutdown,
}

struct Active {
    credit: Arc<Credit>,
    cancel: Shutdown,
    /// Whether the subscription's final push has entered the send queue.
    has_ended: Arc<AtomicBool>,
}

impl Subscriptions {
    pub(super) fn new(broker: &Broker, pushes: mpsc::Sender<Reply>) -> Self {
        let stop = broker.tasks.shutdown().child();
        Self { active: HashMap::new(), pushes, stop }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.active.values().all(Active::has_ended)
    }

    /// Credit for a subscription that has ended is ignored.
    pub(super) fn add_credit(&self, correlation: u32, bytes: u32) {
        if let Some(active) = self.active.get(&correlation) {
            active.credit.add(bytes);
        }
    }

    /// Ends a subscription. The client may reuse its correlation id after the final push.
    pub(super) fn cancel(&self, correlation: u32) {
        if let Some(active) = self.active.get(&correlation) {
            active.cancel.start();
        }
    }

    fn remove_ended(&mut self) {
        self.active.retain(|_, active| !active.has_ended());
    }
}

impl Active {
    fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Acquire)
    }
}

impl Drop for Subscriptions {
    fn drop(&mut self) {
        self.stop.start();
    }
}

pub(super) fn begin(handler: &mut NativeHandler, frame: &Frame, replier: Replier) -> Started {
    let request = match decode::<SubscribeRequest>(frame) {
        Ok(request) => request,
        Err(failure) => return replier.refuse(&failure),
    };
    let correlation = frame.correlation;
    handler.subscriptions.remove_ended();
    if let Err(failure) = may_begin(&handler.subscriptions, correlation) {
        return replier.refuse(&failure);
    }
    let credit = Arc::new(Credit::default());
    let (partitions, subscription) =
        subscribe::subscribe(&handler.broker, &request, Arc::clone(&credit));
    let response =
        replier.reply::<SubscribeRequest>(&Ok(SubscribeResponse { partitions }), Vec::new());

    let (has_ended, cancel) =
        (Arc::new(AtomicBool::new(false)), handler.subscriptions.stop.child());
    let pushes = handler.subscriptions.pushes.clone();
    let pushes = NativePushes { correlation, pushes, has_ended: Arc::clone(&has_ended) };
    let active = Active { credit, cancel: cancel.clone(), has_ended };
    handler.subscriptions.active.insert(correlation, active);
    let (response_queued, is_response_queued) = oneshot::channel();
    handler.broker.tasks.spawn("subscription", async move {
        // The first push must follow the response. An error means that the connection is gone.
        if is_response_queued.await.is_ok() {
            subscription.run(&pushes, &cancel).await;
        }
    });
    let response = response.when_placed(move || {
        response_queued.send(()).ok();
    });
    ready(frame, response)
}

fn may_begin(subscriptions: &Subscriptions, correlation: u32) -> Result<(), Failure> {
    if subscriptions.active.contains_key(&correlation) {
        let message = format!("correlation id {correlation} is in use by an active subscription");
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    }
    if subscriptions.active.len() >= SUBSCRIPTIONS_MAX {
        let message = format!("a connection can have at most {SUBSCRIPTIONS_MAX} subscriptions");
        return Err(Failure::new(ErrorCode::Overloaded, message));
    }
    Ok(())
}

struct NativePushes {
    correlation: u32,
    pushes: mpsc::Sender<Reply>,
    has_ended: Arc<AtomicBool>,
}

impl Pushes for NativePushes {
    async fn push(&self, header: PushHeader, payload: FileSlice) -> Result<(), Gone> {
        let mut push = encode_push(Api::Subscribe, self.correlation, &header, vec![payload]);
        if header.partition.is_none() {
            // After this push the peer may reuse the correlation id.
            let has_ended = Arc::clone(&self.has_ended);
            push = push.when_placed(move || has_ended.store(true, Ordering::Release));
        }
        self.pushes.send(push).await.map_err(|_closed| Gone)
    }
}
