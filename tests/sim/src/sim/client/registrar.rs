//! A client of the schema registry. It registers, reads and deletes through several nodes at once.

use std::collections::BTreeMap;

use tidemark_protocol::{
    NodeId,
    messages::{RegistryCall, SchemaDefinition, SchemaKey, SchemaType, VersionFilter, Versions},
};

use super::{Answer, Caller, ClientId, Correlation, Reach, Request, Response};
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
/// So few that subjects share schemas, and deleted schemas return.
const SCHEMAS: u64 = 200;
const IN_FLIGHT_MAX: usize = 4;
/// Timer: the next requests.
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

    pub fn is_audited(&self) -> bool {
        self.asked.is_empty() && self.audits.as_ref().is_some_and(Vec::is_empty)
    }

    pub fn deliver(&mut self, delivery: Delivery, reach: &mut Reach<'_>) -> Verdict {
        let answers = self.caller.take_in(delivery, reach);
        self.answered(answers, reach)
    }

    pub fn timer(&mut self, timer: u64, reach: &mut Reach<'_>) -> Verdict {
        let answers = self.caller.overdue(reach);
        let verdict = self.answered(answers, reach);
        if timer == NEXT {
            for _ in 0..reach.core.draw(1, 2) {
                self.ask(reach);
            }
            let pause_us = reach.core.draw(MS, 400 * MS);
            reach.core.after(pause_us, Event::Client { client: self.caller.id, timer: NEXT });
        }
        verdict
    }

    fn ask(&mut self, reach: &mut Reach<'_>) {
        let next = match &mut self.audits {
            _ if self.asked.len() >= IN_FLIGHT_MAX => None,
            Some(audits) => audits.pop(),
            None => {
                let call = self.draw(reach.core);
                Some((self.node_for(&call, reach.core), call))
            }
        };
        if let Some((node, call)) = next {
            let correlation = self.caller.ask(node, Request::Registry(call.clone()), reach);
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
        // A stale node lacks the latest ones.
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

    fn answered(&mut self, answers: Vec<(Correlation, Answer)>, reach: &mut Reach<'_>) -> Verdict {
        let mut verdict = Ok(());
        for (correlation, answer) in answers {
            let Some(sent) = self.asked.remove(&correlation) else { continue };
            let who = Who::Client(self.caller.id);
            reach.core.note(who, "registry", [correlation, 0], || format!("{sent:?}: {answer:?}"));
            let is_unavailable = answer.is_retriable();
            reach.core.figures.operation(if is_unavailable {
                "registry unknown"
            } else {
                "registry ok"
            });
            verdict = verdict.and(match &answer {
                Answer::Response(Response::Registry(response)) => {
                    self.known.check(&sent, Ok(response))
                }
                Answer::Refused(failure) => self.known.check(&sent, Err(failure)),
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
