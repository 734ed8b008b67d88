//! The schema registry: ids of schemas, versions of subjects, and settings.
//!
//! The coordinator parses no schema, so that none can keep its log from loading. A broker checks a
//! schema against the state that it has read, and the coordinator adds it only if that state is still
//! current. See `docs/design/schema-registry.md`.

mod add;
mod catalog;
mod claims;
mod delete;
mod export;
mod follow;
pub mod id_blocks;
mod plan;
mod read;
mod record;
mod settings;
mod state;

use tidemark_protocol::{
    ErrorCode, Failure, Offset,
    messages::{RegistryCall, RegistryResponse, StoreCall},
    subject,
};

use self::{add::Addition, record::Change};
pub use self::{
    catalog::Catalog,
    claims::{Origins, Overlap},
    plan::{Plan, Reach},
    read::unknown_schema,
    state::RegistryState,
};
use crate::{Decision, LoadError, Record, Token, decision::Reply};

/// Most versions of a subject, including soft-deleted ones.
pub const VERSIONS_MAX: usize = 10_000;
pub const CONTEXTS_MAX: usize = 1_000;
/// Confluent's clients keep ids and versions in signed 32-bit integers.
pub const NUMBER_MAX: u32 = i32::MAX.cast_unsigned();

/// The registry has no effects.
pub type RegistryDecision = Decision<RegistryResponse, std::convert::Infallible>;

/// The changes that a call makes, and its response.
type Decided = Result<(Vec<Change>, RegistryResponse), Failure>;

/// Reads the registry's log.
#[derive(Clone, Debug, Default)]
pub struct RegistryLoader {
    state: RegistryState,
    next_offset: Offset,
}

impl RegistryLoader {
    /// Checks no precondition, because compaction removes the records that made one hold.
    pub fn replay(&mut self, offset: Offset, record: &Record) -> Result<(), LoadError> {
        if offset < self.next_offset {
            return Err(LoadError::Order { offset, expected: self.next_offset });
        }
        let change = Change::decode(record).map_err(|error| LoadError::Record { offset, error })?;
        self.state.apply(change);
        self.next_offset = offset + 1;
        Ok(())
    }

    pub fn state(self) -> Result<RegistryState, LoadError> {
        self.state.check().map(|()| self.state)
    }

    /// The coordinator, whose records begin at `first_offset`. It refuses to grow beyond `bytes_max`.
    pub fn finish(
        self,
        first_offset: Offset,
        bytes_max: usize,
    ) -> Result<RegistryCoordinator, LoadError> {
        let (state, revision) = (self.state()?, first_offset + 1);
        Ok(RegistryCoordinator { state, next_offset: first_offset, revision, bytes_max })
    }
}

#[derive(Debug)]
pub struct RegistryCoordinator {
    state: RegistryState,
    next_offset: Offset,
    /// One more than the end of the log at the last change, or at the load. The empty registry has 0.
    revision: u64,
    bytes_max: usize,
}

impl RegistryCoordinator {
    pub fn state(&self) -> &RegistryState {
        &self.state
    }

    /// Whether the caller must commit a [`Record::opening`] before the response, to prove that no later
    /// coordinator has replaced this one. If so, its offset is reserved. The meaning of an id never
    /// changes, so finding one needs no proof.
    pub fn reserve_proof(&mut self, call: &StoreCall) -> bool {
        // A mirror asks again and again, and without `known` when it must be sure.
        if matches!(call, StoreCall::Catalog { known: Some(_), .. }) {
            return false;
        }
        let is_found = matches!(
            call,
            StoreCall::Direct(RegistryCall::Schema { key, subject })
                if self.state.is_unambiguous(*key, subject)
        );
        self.next_offset += Offset::from(!is_found);
        !is_found
    }

    pub fn handle(&mut self, token: Token, call: StoreCall) -> RegistryDecision {
        let mut decision = self.idle();
        let outcome = self.decide(call).map(|(changes, response)| {
            decision.records = changes.iter().map(Change::encode).collect();
            for change in changes {
                self.state.apply(change);
            }
            response
        });
        self.next_offset = decision.end_offset();
        if !decision.records.is_empty() {
            self.revision = self.next_offset + 1;
        }
        decision.replies.push(Reply { token, outcome });
        decision
    }

    /// A decision that does nothing.
    pub fn idle(&self) -> RegistryDecision {
        let (records, replies, effects) = Default::default();
        Decision { base_offset: self.next_offset, records, replies, effects, wake_at_ms: None }
    }

    fn decide(&self, call: StoreCall) -> Decided {
        let state = &self.state;
        let (changes, response) = match call {
            StoreCall::Add { subject, definition, digests, dependencies, basis } => {
                let subject = subject::canonical(&subject)?;
                state.add(Addition { subject, definition, digests, dependencies }, &basis)?
            }
            StoreCall::Direct(RegistryCall::Delete { subject, versions, permanent }) => {
                return state.delete(&subject::canonical(&subject)?, versions, permanent);
            }
            StoreCall::Direct(RegistryCall::Configure { scope, change }) => {
                state.configure(subject::scope(&scope)?, change)?
            }
            StoreCall::Direct(RegistryCall::ReserveIds { context, max_id }) => {
                state.reserve_ids(&subject::scope(&context)?, max_id)?
            }
            StoreCall::Follow { origin, change } => state.follow(origin, change)?,
            StoreCall::Catalog { known, .. } if known == Some(self.revision) => {
                return Ok(Default::default());
            }
            call => {
                let mut response = state.read(&call)?;
                if let Some(page) = &mut response.catalog {
                    page.revision = self.revision;
                }
                return Ok((Vec::new(), response));
            }
        };
        let added_bytes: usize = changes.iter().map(Change::bytes).sum();
        if added_bytes > 0 && state.bytes() + added_bytes > self.bytes_max {
            let message = format!(
                "the registry has reached its limit of {} MiB; delete unused subjects permanently, or \
                 raise `memory_bytes`",
                self.bytes_max >> 20
            );
            return Err(Failure::new(ErrorCode::SchemaTooLarge, message));
        }
        Ok((changes, response))
    }
}

fn unsupported() -> Failure {
    Failure::new(ErrorCode::InvalidRequest, "the registry's coordinator does not serve this call")
}
