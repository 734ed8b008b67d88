//! A minimal coordinator, for testing the code that hosts coordinators.

use std::{
    sync::Arc,
    thread::{self, ThreadId},
};

use tidemark_controller::Image;
use tidemark_coordinator::{Decision, LoadError, Now, Record, Token, decision};
use tidemark_protocol::{Offset, PartitionIndex};

use super::{CarryOut, Coordinator, Coordinators, DecisionOf, Start};
use crate::Node;

/// Answers every request with the offset of the record that it writes for it, and has an effect of
/// it.
#[derive(Debug, Default)]
pub(super) struct Counter {
    pub(super) end: Offset,
    /// The threads that have read its log and made it.
    pub(super) made_on: Vec<ThreadId>,
}

impl Counter {
    pub(super) fn decide(&mut self, token: Option<Token>) -> DecisionOf<Self> {
        let base_offset = self.end;
        let count = usize::from(token.is_some());
        self.end += count as Offset;
        Decision {
            base_offset,
            records: vec![Record { key: b"k".to_vec(), value: None }; count],
            replies: token
                .map(|token| decision::Reply { token, outcome: Ok(base_offset) })
                .into_iter()
                .collect(),
            effects: vec![base_offset; count],
            wake_at_ms: None,
        }
    }
}

impl Coordinator for Counter {
    const TOPIC: &'static str = "__counters";
    type Loader = Vec<ThreadId>;
    type Config = ();
    type Request = ();
    type Response = Offset;
    type Effect = Offset;
    type MetadataView = ();

    fn metadata_view(_image: &Image) {}

    fn replay(
        loader: &mut Vec<ThreadId>,
        _offset: Offset,
        _record: &Record,
    ) -> Result<(), LoadError> {
        loader.push(thread::current().id());
        Ok(())
    }

    fn finish(
        mut loader: Vec<ThreadId>,
        start: Start<'_, Self>,
    ) -> Result<(Self, DecisionOf<Self>), LoadError> {
        loader.push(thread::current().id());
        let mut machine = Self { end: start.first_offset, made_on: loader };
        let first = machine.decide(None);
        Ok((machine, first))
    }

    fn handle(&mut self, _now: Now, token: Token, _request: ()) -> DecisionOf<Self> {
        self.decide(Some(token))
    }

    fn on_timer(&mut self, _now: Now) -> DecisionOf<Self> {
        self.decide(None)
    }

    fn on_metadata_view(&mut self, _metadata_view: &()) -> DecisionOf<Self> {
        self.decide(None)
    }
}

impl CarryOut for Counter {
    fn config(_node: &Node) {}

    fn carry_out(_coordinators: &Arc<Coordinators>, _partition: PartitionIndex, _effect: Offset) {}

    fn ended(_coordinators: &Coordinators, _partition: PartitionIndex) {}
}
