//! Searches the registry's subjects: by name, by topic or by schema id.

use std::collections::BTreeMap;

use axum::extract::Query;
use serde::{Deserialize, Serialize};
use tidemark_client::Admin;
use tidemark_protocol::{
    messages::{Compatibility, RegistryCall, SchemaKey, SchemaVersion, VersionFilter},
    subject,
};

use crate::{
    failure::{Failure, Outcome, respond},
    session::Session,
};

/// Most subjects in a response.
const SUBJECTS_MAX: usize = 100;
/// Most pages of the registry's listing that one request reads.
const SCANNED_PAGES_MAX: usize = 25;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Search {
    /// A part of the name, in any case.
    #[serde(rename = "search")]
    text: String,
    topic: Option<String>,
    /// Lists the versions that have this schema id, instead of the latest ones.
    id: Option<u32>,
    /// The subject in whose context `id` is looked up.
    near: String,
    deleted: bool,
    /// The `next` of the previous response.
    after: Option<String>,
}

#[derive(Serialize)]
struct Found {
    subjects: Vec<Row>,
    /// Where the search continues; `None`: it has reached the end.
    next: Option<String>,
}

#[derive(Serialize)]
struct Row {
    #[serde(flatten)]
    version: SchemaVersion,
    compatibility: Option<&'static str>,
}

pub(crate) async fn list(session: Session, Query(search): Query<Search>) -> Outcome {
    let admin = session.admin().await?;
    if let Some(topic) = &search.topic {
        // A listing silently omits what the user may not see. This fails with the missing ACL.
        admin.registry(RegistryCall::Settings { scope: format!("{topic}-value") }).await?;
    }
    let (versions, next) = scan(&admin, &search).await?;
    let own = own_levels(&admin, search.after, &versions).await?;
    let mut inherited = BTreeMap::new();
    let mut subjects = Vec::new();
    for version in versions {
        let context = subject::context_of(&version.subject);
        if !inherited.contains_key(context) {
            let settings = admin.registry(RegistryCall::Settings { scope: context.to_owned() });
            inherited.insert(context.to_owned(), settings.await?.effective.compatibility);
        }
        let level = own.get(&version.subject).copied().or(inherited[context]);
        subjects.push(Row { version, compatibility: level.map(Compatibility::name) });
    }
    respond(&Found { subjects, next })
}

/// The next matches, and the subject after which there may be more.
async fn scan(
    admin: &Admin,
    search: &Search,
) -> Result<(Vec<SchemaVersion>, Option<String>), Failure> {
    let filter = match search.id {
        Some(id) => VersionFilter::Using { key: SchemaKey::Id(id), subject: search.near.clone() },
        None => VersionFilter::Prefix { prefix: String::new(), latest_only: true },
    };
    let text = search.text.to_lowercase();
    let matches = |it: &SchemaVersion| {
        (search.deleted || !it.is_deleted)
            && search.topic.as_ref().is_none_or(|topic| is_of_topic(&it.subject, topic))
            && it.subject.to_lowercase().contains(&text)
    };
    let (mut found, mut last) = (Vec::new(), search.after.clone());
    for _ in 0..SCANNED_PAGES_MAX {
        let after = last.clone().map(|subject| (subject, u32::MAX));
        let page = admin.registry(RegistryCall::List { filter: filter.clone(), after }).await?;
        for version in page.versions {
            let is_match = matches(&version);
            if is_match && found.len() == SUBJECTS_MAX {
                return Ok((found, last));
            }
            last = Some(version.subject.clone());
            found.extend(is_match.then_some(version));
        }
        if !page.has_more {
            return Ok((found, None));
        }
    }
    Ok((found, last))
}

/// `TOPIC-key`, `TOPIC-value` or `TOPIC-RECORD`, in any context. A record's name has no hyphen.
fn is_of_topic(name: &str, topic: &str) -> bool {
    subject::split(name).1.rsplit_once('-').is_some_and(|(start, _)| start == topic)
}

/// The levels that are set on these subjects, which are sorted and follow `after`.
async fn own_levels(
    admin: &Admin,
    mut after: Option<String>,
    versions: &[SchemaVersion],
) -> Result<BTreeMap<String, Compatibility>, Failure> {
    let mut levels = BTreeMap::new();
    while versions.last().map(|last| &last.subject) > after.as_ref() {
        let page = admin.registry(RegistryCall::Scopes { after }).await?;
        after = page.scopes.last().map(|(scope, _)| scope.clone());
        for (scope, settings) in page.scopes {
            if versions.binary_search_by(|it| it.subject.cmp(&scope)).is_ok() {
                levels.extend(settings.compatibility.map(|level| (scope, level)));
            }
        }
        if !page.has_more {
            break;
        }
    }
    Ok(levels)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_does_not_get_the_subjects_of_a_longer_name() {
        for name in ["orders-key", ":.eu:orders-value", "orders-com.acme.Order"] {
            assert!(is_of_topic(name, "orders"), "{name}");
        }
        for name in ["orders", "orders-eu-value", "orders-eu-com.acme.Order", "reorders-key"] {
            assert!(!is_of_topic(name, "orders"), "{name}");
        }
    }
}
