//! A client of the schema registry. It registers, reads and deletes through several nodes at once.

use std::collections::BTreeMap;

use tidemark_protocol::{
    NodeId,
    messages::{
        RegistryCall, SchemaDefinition, SchemaKey, SchemaType, StoredSchema, VersionFilter,
        Versions,
    },
};

use super::{Caller, ClientId, ClientIo, Correlation, Reply, Request, Response};
use crate::{
    oracle::{
        Verdict,
        registry::{Registrations, Sent},
    },
    sim::{
        core::{Core, Event, MS, Micros},
        network::Delivery,
        trace::Who,
    },
};

const SUBJECTS: [&str; 2] = ["orders-value", "payments-value"];
/// There are so few schemas that subjects share them, and deleted ones are registered again.
const SCHEMAS: u64 = 200;
const IN_FLIGHT_MAX: usize = 4;
/// The timer for the next requests.
const NEXT: u64 = 1;

#[derive(Debug)]
pub struct Registrar {
    caller: Caller,
    known: Registrations,
    asked: BTreeMap<Correlation, Sent>,
    /// The version that the next deletion removes permanently.
    soft_deleted: Option<(String, u32)>,
    /// Once the faults have ended: the subjects that each node has yet to list.
    audits: Option<Vec<(NodeId, RegistryCall)>>,
    /// A node that is cut off from the others, and until when.
    isolated: Option<(NodeId, Micros)>,
}

impl Registrar {
    pub fn new(id: ClientId, nodes: Vec<NodeId>, core: &mut Core) -> Self {
        core.after(1_000 * MS, Event::Client { client: id, timer: NEXT });
        let (known, asked) = Default::default();
        Self {
            caller: Caller::new(id, nodes),
            known,
            asked,
            soft_deleted: None,
            audits: None,
            isolated: None,
        }
    }

    /// Stops writing, and asks every node for every subject.
    pub fn audit(&mut self) {
        let nodes = self.caller.nodes.iter();
        self.audits = Some(nodes.flat_map(|node| SUBJECTS.map(|it| (*node, list(it)))).collect());
    }

    /// Until this time, sends all reads to the node and all writes to the others. A write that it cannot
    /// commit would keep it from responding to any later read.
    pub fn read_only_from(&mut self, node: NodeId, until_us: Micros) {
        self.isolated = Some((node, until_us));
    }

    /// Checks a schema that the operator has registered.
    pub fn learn(&mut self, schema: &StoredSchema) -> Verdict {
        self.known.means(schema.id.id, &schema.definition.text)
    }

    pub fn is_audited(&self) -> bool {
        self.asked.is_empty() && self.audits.as_ref().is_some_and(Vec::is_empty)
    }

    pub fn deliver(&mut self, delivery: Delivery, io: &mut ClientIo<'_>) -> Verdict {
        let replies = self.caller.receive(delivery, io);
        self.on_reply(replies, io)
    }

    pub fn timer(&mut self, timer: u64, io: &mut ClientIo<'_>) -> Verdict {
        let replies = self.caller.overdue(io);
        let verdict = self.on_reply(replies, io);
        if timer == NEXT {
            for _ in 0..io.core.draw(1, 2) {
                self.ask(io);
            }
            let pause_us = io.core.draw(MS, 400 * MS);
            io.core.after(pause_us, Event::Client { client: self.caller.id, timer: NEXT });
        }
        verdict
    }

    fn ask(&mut self, io: &mut ClientIo<'_>) {
        let next = match &mut self.audits {
            _ if self.asked.len() >= IN_FLIGHT_MAX => None,
            Some(audits) => audits.pop(),
            None => {
                let call = self.draw(io.core);
                Some((self.node_for(&call, io.core), call))
            }
        };
        if let Some((node, call)) = next {
            let correlation = self.caller.ask(node, Request::Registry(call.clone()), io);
            self.asked.insert(correlation, self.known.send(node, call));
        }
    }

    fn node_for(&self, call: &RegistryCall, core: &mut Core) -> NodeId {
        let isolated = self.isolated.filter(|(_, until_us)| core.now_us() < *until_us);
        let is_read = matches!(call, RegistryCall::Schema { .. } | RegistryCall::List { .. });
        let mut nodes = self.caller.nodes.clone();
        nodes.retain(|id| isolated.is_none_or(|(node, _)| (*id == node) == is_read));
        *core.random.pick(&nodes)
    }

    fn draw(&mut self, core: &mut Core) -> RegistryCall {
        let subject = *core.random.pick(&SUBJECTS);
        // Recent registrations are preferred, because those are what a stale node lacks.
        let recent = self.known.acknowledged.iter().rev().nth(usize::from(core.chance(300)));
        match (core.draw(0, 9), recent) {
            (0..=2, Some(it)) => {
                RegistryCall::Schema { key: SchemaKey::Id(it.id), subject: String::new() }
            }
            (3..=4, _) => list(subject),
            (5, Some(it)) => {
                let soft = self.soft_deleted.take();
                let permanent = soft.is_some();
                let (subject, version) = soft.unwrap_or_else(|| (it.subject.clone(), it.version));
                self.soft_deleted = (!permanent).then(|| (subject.clone(), version));
                RegistryCall::Delete { subject, versions: Versions::One(version), permanent }
            }
            _ => {
                let text = format!(r#"{{"type":"int","n":{}}}"#, core.draw(1, SCHEMAS));
                let definition = SchemaDefinition::new(SchemaType::Avro, text);
                RegistryCall::Register { subject: subject.to_owned(), definition, normalize: false }
            }
        }
    }

    fn on_reply(&mut self, replies: Vec<(Correlation, Reply)>, io: &mut ClientIo<'_>) -> Verdict {
        let mut verdict = Ok(());
        for (correlation, reply) in replies {
            let Some(sent) = self.asked.remove(&correlation) else { continue };
            let who = Who::Client(self.caller.id);
            io.core.note(who, "registry", [correlation, 0], || format!("{sent:?}: {reply:?}"));
            let is_unavailable = reply.is_retriable();
            io.core.figures.operation(if is_unavailable {
                "registry unknown"
            } else {
                "registry ok"
            });
            verdict = verdict.and(match &reply {
                Reply::Response(Response::Registry(response)) => {
                    self.known.check(&sent, Ok(response))
                }
                Reply::Refused(failure) => self.known.check(&sent, Err(failure)),
                _ => Ok(()),
            });
            if let Some(audits) = self.audits.as_mut().filter(|_| is_unavailable) {
                audits.push((sent.node, sent.call));
            }
        }
        verdict
    }
}

fn list(subject: &str) -> RegistryCall {
    RegistryCall::List { filter: VersionFilter::Subject(subject.to_owned()), after: None }
}
