//! The part of the simulation that covers the schema registry.

use tidemark_controller::Command;
use tidemark_protocol::{
    ids::REGISTRY_TOPIC,
    messages::{RegistryCall, RegistryRequest, SchemaDefinition, SchemaType},
};

use super::{
    calls::TIMEOUT_MS,
    client::{ClientIo, registrar::Registrar},
    core::{Event, FaultStep, SECOND},
    heal::RunError,
    node::Node,
    shape::GROUPS,
    world::{REGISTRAR, World},
};
use crate::oracle::{Verdict, liveness};

impl World {
    /// In most runs with a registry, its topic has the small segments of the others, and is
    /// compacted. In the rest, a broker creates it on first use.
    pub(super) fn begin_registry(&mut self) {
        let groups = self.shape.coordinated.iter().find(|topic| topic.name == GROUPS).cloned();
        let Some(mut topic) = groups.filter(|_| self.shape.has_registry) else { return };
        if self.core.chance(700) {
            (topic.name, topic.partitions) = (REGISTRY_TOPIC.to_owned(), 1);
            let command = Command::CreateTopic(topic.command(&mut self.core));
            self.submit(command);
        }
        self.registrar = Some(Registrar::new(REGISTRAR, self.shape.nodes.clone(), &mut self.core));
    }

    /// Sometimes cuts the registry's coordinator off from the other nodes, but not from its client.
    /// It does not learn that it was replaced, and is asked for schemas that its successor has
    /// registered.
    pub(super) fn depose_registry(&mut self) {
        let topic = self.model.metadata.image.topic(REGISTRY_TOPIC);
        let partition = topic.and_then(|it| it.partition(0)).filter(|it| it.isr.len() > 2);
        let Some(leader) = partition.and_then(|it| it.leader) else { return };
        if !self.has_random_faults()
            || !self.nodes.values().all(Node::is_up)
            || !self.core.chance(50)
        {
            return;
        }
        let Some(registrar) = &mut self.registrar else { return };
        self.core.figures.fault("registry's coordinator cut off");
        let others = self.shape.nodes.iter().filter(|id| **id != leader);
        let pairs: Vec<_> = others.flat_map(|id| [(leader, *id), (*id, leader)]).collect();
        self.net.block(&pairs);
        let cut_us = self.core.draw(4 * SECOND, 8 * SECOND);
        registrar.read_only_from(leader, self.core.now_us() + cut_us);
        self.core.after(cut_us, Event::FaultStep(FaultStep::Unblock { pairs }));
    }

    pub(super) fn with_registrar(
        &mut self,
        step: impl FnOnce(&mut Registrar, &mut ClientIo<'_>) -> Verdict,
    ) -> Verdict {
        let registrar = self.registrar.as_mut().expect("it has set the timer, or connected");
        let verdict = step(registrar, &mut ClientIo { core: &mut self.core, net: &mut self.net });
        if self.topic_may_have_lost_data(REGISTRY_TOPIC) { Ok(()) } else { verdict }
    }

    /// S34 holds across a restore: a new schema gets no id that a client of the lost cluster has seen.
    pub(super) fn register_after_restore(&mut self) -> Result<(), RunError> {
        if self.registrar.is_none() {
            return Ok(());
        }
        let definition = SchemaDefinition::new(SchemaType::Avro, r#""long""#.to_owned());
        let call =
            RegistryCall::Register { subject: "restored".to_owned(), definition, normalize: false };
        let request = RegistryRequest::new(call, TIMEOUT_MS);
        let response = self.retry(None, |world, node| world.call(node, &request))?;
        let schema = response.schema.expect("a registration returns its schema");
        self.core.figures.check("schemas registered after a restore");
        self.registrar.as_mut().expect("checked above").learn(&schema).map_err(RunError::Safety)
    }

    /// Whether a node has yet to list the schemas of a registry that is intact.
    pub fn awaits_registry(&self) -> bool {
        let topic = self.model.metadata.image.topic(REGISTRY_TOPIC);
        self.registrar.as_ref().is_some_and(|it| !it.is_audited())
            && !self.topic_may_have_lost_data(REGISTRY_TOPIC)
            && topic
                .is_none_or(|topic| liveness::served(self).iter().any(|it| it.topic_id == topic.id))
    }
}
