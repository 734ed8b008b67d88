//! S34: no schema id ever has two meanings. S35: every node finds every registration that was
//! acknowledged before the request was sent; a node that cannot tell reports that it is unavailable.

use std::collections::{BTreeMap, BTreeSet};

use tidemark_protocol::{
    ErrorCode, Failure, NodeId,
    messages::{RegistryCall, RegistryResponse, SchemaKey, VersionFilter, Versions},
};

use super::{Verdict, require};

/// A version of a subject whose registration was acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    pub subject: String,
    pub version: u32,
    pub id: u32,
}

/// What clients have learned from the schema registry.
#[derive(Debug, Default)]
pub struct Registrations {
    meanings: BTreeMap<u32, String>,
    /// In the order of their acknowledgements.
    pub acknowledged: Vec<Registration>,
    /// Versions whose deletion was requested. It can take effect at any later time.
    deleted: BTreeSet<(String, u32)>,
}

/// A request, and how many registrations were acknowledged before it.
#[derive(Debug)]
pub struct Sent {
    pub node: NodeId,
    pub call: RegistryCall,
    acknowledged: usize,
}

impl Registrations {
    pub fn send(&mut self, node: NodeId, call: RegistryCall) -> Sent {
        if let RegistryCall::Delete { subject, versions: Versions::One(version), .. } = &call {
            self.deleted.insert((subject.clone(), *version));
        }
        Sent { node, call, acknowledged: self.acknowledged.len() }
    }

    pub fn check(&mut self, sent: &Sent, outcome: Result<&RegistryResponse, &Failure>) -> Verdict {
        let response = match outcome {
            Ok(response) => response,
            Err(Failure { code: ErrorCode::UnknownSchema | ErrorCode::UnknownSubject, .. }) => {
                &RegistryResponse::default()
            }
            Err(_) => return Ok(()),
        };
        if let Some(schema) = &response.schema {
            self.means(schema.id.id, &schema.definition.text)?;
        }
        if let RegistryCall::Register { subject, definition, .. } = &sent.call {
            let Some(added) = response.versions.first() else { return Ok(()) };
            let new =
                Registration { subject: subject.clone(), version: added.version, id: added.id };
            self.means(new.id, &definition.text)?;
            if !self.acknowledged.contains(&new) {
                self.acknowledged.push(new);
            }
            return Ok(());
        }
        let lacks = |known: &&Registration| match &sent.call {
            RegistryCall::Schema { key, .. } => {
                *key == SchemaKey::Id(known.id) && response.schema.is_none()
            }
            RegistryCall::List { filter: VersionFilter::Subject(subject), .. } => {
                let mut live = response.versions.iter().filter(|it| !it.is_deleted);
                *subject == known.subject
                    && !live.any(|it| (it.version, it.id) == (known.version, known.id))
            }
            _ => false,
        };
        let mut before = self.acknowledged[..sent.acknowledged].iter().filter(lacks);
        let missing = before.find(|it| !self.deleted.contains(&(it.subject.clone(), it.version)));
        require(missing.is_none(), "S35", || {
            format!("{sent:?} does not find {missing:?}: {outcome:?}")
        })
    }

    pub fn means(&mut self, id: u32, text: &str) -> Verdict {
        let known = self.meanings.entry(id).or_insert_with(|| text.to_owned());
        require(known == text, "S34", || format!("schema id {id} was {known}, and now is {text}"))
    }
}
