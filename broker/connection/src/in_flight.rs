//! A connection's in-flight requests. They run concurrently, and their responses are returned in
//! order.
//!
//! `FuturesOrdered` does the same, but polls in wake-up order, which a simulation cannot reproduce.
//! It also allocates a task per request, although most complete on their first poll.

use std::{
    collections::{BTreeSet, VecDeque},
    future::poll_fn,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, Wake, Waker},
};

use futures_util::task::AtomicWaker;

use crate::{Order, Pending, Reply};

#[derive(Default)]
pub(super) struct InFlight {
    requests: VecDeque<Request>,
    /// The sequence number of the first request, counted over the connection's lifetime.
    first_number: u64,
    /// Requests from this number on have not been polled yet.
    unpolled_number: u64,
    woken: Arc<Woken>,
}

struct Request {
    order: Order,
    held_bytes: usize,
    pending: Pending,
    /// Created when the request first has to wait.
    waker: Option<Waker>,
}

/// A completed reply, with its request's ordering class and held bytes.
pub(super) struct Answered {
    pub(super) order: Order,
    pub(super) held_bytes: usize,
    pub(super) reply: Reply,
}

/// The requests that were woken, and the waker of the connection's task.
#[derive(Default)]
struct Woken {
    numbers: Mutex<BTreeSet<u64>>,
    task: AtomicWaker,
}

struct RequestWaker(u64, Arc<Woken>);

impl InFlight {
    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Adds a request without polling it.
    pub(super) fn push(&mut self, order: Order, held_bytes: usize, pending: Pending) {
        self.requests.push_back(Request { order, held_bytes, pending, waker: None });
    }

    /// Takes the first request if it is complete. If it is still pending, polls all new and woken
    /// requests first.
    pub(super) fn try_next(&mut self) -> Option<Answered> {
        if let Pending::Waiting(_) = self.requests.front()?.pending {
            self.poll_requests();
        }
        let is_ready = |first: &mut Request| matches!(first.pending, Pending::Ready(_));
        let Request { order, held_bytes, pending, .. } = self.requests.pop_front_if(is_ready)?;
        let Pending::Ready(reply) = pending else { unreachable!("it is ready") };
        self.first_number += 1;
        Some(Answered { order, held_bytes, reply })
    }

    /// Waits for the first reply, or forever if no request is in flight. Cancel safe.
    pub(super) async fn next(&mut self) -> Answered {
        poll_fn(|context| {
            self.woken.task.register(context.waker());
            self.try_next().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    fn poll_requests(&mut self) {
        let woken = std::mem::take(&mut *self.woken.numbers());
        let end = self.first_number + self.requests.len() as u64;
        let unpolled = std::mem::replace(&mut self.unpolled_number, end)..end;
        for number in woken.into_iter().chain(unpolled) {
            // A request may be woken after it has finished.
            let Some(at) = number.checked_sub(self.first_number) else { continue };
            let request = &mut self.requests[usize::try_from(at).expect("it is in flight")];
            request.poll(|| Arc::new(RequestWaker(number, Arc::clone(&self.woken))).into());
        }
    }
}

impl Request {
    fn poll(&mut self, new_waker: impl FnOnce() -> Waker) {
        let Pending::Waiting(future) = &mut self.pending else { return };
        let mut poll = |waker: &Waker| future.as_mut().poll(&mut Context::from_waker(waker));
        let mut outcome = poll(self.waker.as_ref().unwrap_or(Waker::noop()));
        if outcome.is_pending() && self.waker.is_none() {
            outcome = poll(self.waker.insert(new_waker()));
        }
        if let Poll::Ready(reply) = outcome {
            self.pending = Pending::Ready(reply);
        }
    }
}

impl Woken {
    fn numbers(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.numbers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Wake for RequestWaker {
    fn wake(self: Arc<Self>) {
        self.1.numbers().insert(self.0);
        self.1.task.wake();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use bytes::Bytes;
    use futures_util::{FutureExt, StreamExt, stream::FuturesUnordered};
    use tokio::sync::oneshot;

    use super::*;

    /// Three requests that complete on a signal and report their completion.
    fn three() -> (InFlight, [oneshot::Sender<()>; 3], mpsc::Receiver<u8>) {
        let (mut in_flight, (finishes, finished)) = (InFlight::default(), mpsc::channel());
        let signals = [0, 1, 2].map(|number| {
            let ((signal, signalled), finishes) = (oneshot::channel(), finishes.clone());
            let request = async move {
                signalled.await.unwrap();
                finishes.send(number).unwrap();
                Reply::new(Bytes::from(vec![number]), Vec::new())
            };
            in_flight.push(Order::Beside, 0, Pending::Waiting(Box::pin(request)));
            signal
        });
        assert!(in_flight.try_next().is_none());
        (in_flight, signals, finished)
    }

    #[test]
    fn later_requests_finish_behind_one_that_waits_whichever_was_woken_first() {
        let (mut in_flight, [first, second, third], finished) = three();
        third.send(()).unwrap();
        second.send(()).unwrap();
        assert!(in_flight.try_next().is_none());
        assert_eq!(finished.try_iter().collect::<Vec<_>>(), [1, 2]);

        first.send(()).unwrap();
        let replies = std::iter::from_fn(|| in_flight.try_next()).map(|one| one.reply.head[0]);
        assert_eq!(replies.collect::<Vec<_>>(), [0, 1, 2]);
    }

    #[test]
    fn a_request_that_can_go_on_wakes_the_connection() {
        let (mut in_flight, [first, _second, _third], _finished) = three();
        // `FuturesUnordered` polls only futures that were woken.
        let mut connection = FuturesUnordered::from_iter([in_flight.next()]);
        assert!(connection.next().now_or_never().is_none());
        first.send(()).unwrap();
        assert_eq!(connection.next().now_or_never().flatten().unwrap().reply.head[0], 0);
    }
}
