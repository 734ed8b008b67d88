//! Adapts the schema registry's coordinator to the host.

use std::{convert::Infallible, sync::Arc};

use tidemark_controller::Image;
use tidemark_coordinator::{LoadError, Now, Record, RegistryCoordinator, RegistryLoader, Token};
use tidemark_protocol::{
    Offset, PartitionIndex,
    ids::REGISTRY_TOPIC,
    messages::{RegistryResponse, StoreCall},
};

use super::{CarryOut, Coordinator, Coordinators, DecisionOf, Start};
use crate::Node;

/// The coordinator keeps the whole registry in memory. It may take half as much as `memory_bytes`, up to
/// this.
const BYTES_MAX: u64 = 512 << 20;

impl Coordinator for RegistryCoordinator {
    const TOPIC: &'static str = REGISTRY_TOPIC;
    /// The readers of a last survivor need their schemas.
    const SERVES_OUTDATED: bool = true;
    type Loader = RegistryLoader;
    /// The most bytes that it stores.
    type Config = usize;
    type Request = StoreCall;
    type Response = RegistryResponse;
    type Effect = Infallible;
    type MetadataView = ();

    fn metadata_view(_image: &Image) {}

    fn replay(
        loader: &mut RegistryLoader,
        offset: Offset,
        record: &Record,
    ) -> Result<(), LoadError> {
        loader.replay(offset, record)
    }

    fn finish(
        loader: RegistryLoader,
        start: Start<'_, Self>,
    ) -> Result<(Self, DecisionOf<Self>), LoadError> {
        let machine = loader.finish(start.first_offset, *start.config)?;
        let first = machine.idle();
        Ok((machine, first))
    }

    fn waits_until_ready(_call: &StoreCall) -> bool {
        true
    }

    fn reserve_proof(&mut self, call: &StoreCall, _age_ms: u64) -> bool {
        self.reserve_proof(call)
    }

    fn handle(&mut self, _now: Now, token: Token, call: StoreCall) -> DecisionOf<Self> {
        self.handle(token, call)
    }

    fn on_timer(&mut self, _now: Now) -> DecisionOf<Self> {
        self.idle()
    }

    fn on_metadata_view(&mut self, _metadata_view: &()) -> DecisionOf<Self> {
        self.idle()
    }
}

impl CarryOut for RegistryCoordinator {
    fn config(node: &Node) -> usize {
        usize::try_from(BYTES_MAX.min(node.config.memory_bytes / 2)).unwrap_or(usize::MAX)
    }

    fn carry_out(
        _coordinators: &Arc<Coordinators>,
        _partition: PartitionIndex,
        effect: Infallible,
    ) {
        match effect {}
    }

    fn ended(_coordinators: &Coordinators, _partition: PartitionIndex) {}
}
