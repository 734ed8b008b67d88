//! A cluster lookup that outlives the poll that started it.
//!
//! An application's poll timeout may be shorter than the broker's response time. If every poll sent
//! a new request, none would ever see the response.

use tokio_util::task::AbortOnDropHandle;

use crate::tasks;

/// At most one question of type `Q` that is under way, or whose answer has not been taken.
#[derive(Debug)]
pub(super) struct Lookup<Q, A>(Option<(Q, AbortOnDropHandle<A>)>);

impl<Q, A> Default for Lookup<Q, A> {
    fn default() -> Self {
        Self(None)
    }
}

impl<Q: Clone + PartialEq, A: Send + 'static> Lookup<Q, A> {
    /// Waits for the answer to `question`. Calls `ask` unless a call that was dropped has asked the same.
    pub(super) async fn answer<F>(&mut self, question: Q, ask: impl FnOnce(Q) -> F) -> A
    where
        F: Future<Output = A> + Send + 'static,
    {
        self.0.take_if(|(asked, _)| *asked != question);
        let (_, task) = self.0.get_or_insert_with(|| {
            let task = tasks::spawn("consumer-lookup", "", ask(question.clone()));
            (question, AbortOnDropHandle::new(task))
        });
        let answer = task.await;
        self.0 = None;
        match answer {
            Ok(answer) => answer,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down, and drops this future, too.
            Err(_cancelled) => std::future::pending().await,
        }
    }
}
