//! The routes that list. All of them take `offset` and `limit`.

use std::collections::BTreeSet;

use serde::Serialize;
use serde_json::Value;
use tidemark_formats::{confluent::SchemaBody, listing::Listing};
use tidemark_gateway::Target;
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{RegistryCall, SchemaKey, SchemaVersion, StoredSchema, VersionFilter},
    subject::{self, DEFAULT_CONTEXT, claim::Claim, context_of},
};

use super::{
    Error, Exchange, Outcome,
    error::{SCHEMA_NOT_FOUND, TOO_LARGE},
    json,
    schemas::{parse_id, parse_version},
};

/// In a prefix, stands for every context.
const ANY_CONTEXT: &str = ":*:";
/// Most entries in a list of whole schemas, as in Confluent's registry.
const SCHEMAS_MAX: usize = 1_000;
const LIST_BYTES_MAX: usize = 16 << 20;

#[derive(Serialize)]
struct SubjectVersion {
    subject: String,
    version: u32,
}

struct Read {
    body: SchemaBody,
    bytes: usize,
}

/// `None` if a version, or one that it references, has been deleted permanently since it was listed.
fn unless_deleted<T>(outcome: Result<T, Error>) -> Result<Option<T>, Error> {
    match outcome {
        Err(error) if error.is_not_found() => Ok(None),
        outcome => outcome.map(Some),
    }
}

fn too_large() -> Error {
    Error::new(
        TOO_LARGE,
        format!(
            "the list exceeds {} MiB; page through it with `offset` and `limit`",
            LIST_BYTES_MAX >> 20
        ),
    )
}

impl Exchange<'_> {
    pub(super) async fn list_subjects(&mut self) -> Outcome {
        let _turn = self.lists.acquire().await;
        let versions = self.by_prefix(true, usize::MAX).await?;
        Ok(json(&versions.into_iter().map(|it| it.subject).collect::<Vec<_>>()))
    }

    pub(super) async fn list_schemas(&mut self) -> Outcome {
        let (mut listing, _turn) = (Listing::<Read>::default(), self.lists.acquire().await);
        while listing.may_attempt() {
            let latest_only = self.target.flag("latestOnly")?;
            let versions = self.by_prefix(latest_only, SCHEMAS_MAX).await?;
            let unread = listing.attempt(&versions);
            let mut total_bytes: usize = listing.values().map(|it| it.bytes).sum();
            for version in unread {
                let Some(read) = unless_deleted(self.read(version).await)? else { continue };
                total_bytes += read.bytes;
                if total_bytes > LIST_BYTES_MAX {
                    return Err(too_large());
                }
                listing.insert(version, read);
            }
            if let Some(all) = listing.complete(&versions) {
                return Ok(json(&all.iter().map(|it| &it.body).collect::<Vec<_>>()));
            }
            // The attempt has taken the parameters.
            self.target = Target::parse(&self.parts.uri)?;
        }
        let message = "schemas are deleted faster than they can be listed; try again";
        Err(Failure::new(ErrorCode::RegistryChanged, message).into())
    }

    async fn read(&mut self, version: &SchemaVersion) -> Result<Read, Error> {
        let stored = self.schema_of(version).await?;
        let bytes = stored.definition.bytes();
        Ok(Read { body: self.describe(Some(version.clone()), stored).await?, bytes })
    }

    async fn schema_of(&self, version: &SchemaVersion) -> Result<StoredSchema, Error> {
        self.stored(SchemaKey::Id(version.id), context_of(&version.subject).to_owned()).await
    }

    pub(super) async fn list_versions(&mut self, name: &str) -> Outcome {
        let subject = self.subject(name);
        if ["deleted", "deletedOnly"]
            .iter()
            .all(|it| !self.target.peek(it).eq_ignore_ascii_case("true"))
        {
            // A subject whose versions are all soft-deleted does not exist.
            self.call(RegistryCall::Version {
                subject: subject.clone(),
                version: None,
                deleted: false,
            })
            .await?;
        }
        let versions = self.list(VersionFilter::Subject(subject), |_| true).await?;
        Ok(json(&versions.iter().map(|it| it.version).collect::<Vec<_>>()))
    }

    /// The newest version whose metadata has all the properties that `key` and `value` list.
    pub(super) async fn latest_with_metadata(&mut self, name: &str) -> Outcome {
        let [keys, values] = ["key", "value"].map(|it| Target::repeated(&self.parts.uri, it));
        if keys.len() != values.len() {
            return Err(Error::new(400, "each `key` needs a `value`"));
        }
        let has_all = |metadata: &str| {
            let metadata: Value = serde_json::from_str(metadata).unwrap_or_default();
            keys.iter().zip(&values).all(|(key, value)| metadata["properties"][key] == *value)
        };
        let subject = self.subject(name);
        let versions = self.list(VersionFilter::Subject(subject.clone()), |_| true).await?;
        for version in versions.into_iter().rev() {
            let Some(stored) = unless_deleted(self.schema_of(&version).await)? else { continue };
            if stored.definition.metadata.as_deref().is_some_and(has_all)
                && let Some(body) = unless_deleted(self.describe(Some(version), stored).await)?
            {
                return Ok(json(&body));
            }
        }
        Err(Error::new(SCHEMA_NOT_FOUND, format!("no version of {subject:?} has this metadata")))
    }

    /// The subjects that have a schema, or their versions.
    pub(super) async fn list_users(&mut self, id: &str, with_versions: bool) -> Outcome {
        let (key, subject) = (parse_id(id)?, self.target.text("subject"));
        let (filter, mut last) =
            (VersionFilter::Using { key, subject: self.subject(&subject) }, String::new());
        let is_new = |it: &SchemaVersion| {
            with_versions || std::mem::replace(&mut last, it.subject.clone()) != it.subject
        };
        let versions = self.list(filter, is_new).await?.into_iter();
        Ok(if with_versions {
            json(
                &versions
                    .map(|it| SubjectVersion { subject: it.subject, version: it.version })
                    .collect::<Vec<_>>(),
            )
        } else {
            json(&versions.map(|it| it.subject).collect::<Vec<_>>())
        })
    }

    pub(super) async fn list_referrers(&mut self, name: &str, version: &str) -> Outcome {
        let (subject, version) = (self.subject(name), parse_version(version)?);
        let found = self
            .call(RegistryCall::Version {
                subject: subject.clone(),
                version,
                deleted: version.is_some(),
            })
            .await?;
        let version = found.versions.first().map_or(0, |it| it.version);
        let (filter, mut ids) = (VersionFilter::Referencing { subject, version }, BTreeSet::new());
        let versions = self.list(filter, |it| ids.insert(it.id)).await?;
        Ok(json(&versions.iter().map(|it| it.id).collect::<BTreeSet<_>>()))
    }

    pub(super) async fn list_contexts(&mut self) -> Outcome {
        let (offset, limit) = self.window()?;
        let contexts = self.call(RegistryCall::Contexts).await?.contexts;
        let of_schemas =
            contexts.iter().filter(|(it, max_id)| Claim::of_context(it, *max_id).is_none());
        let named = of_schemas.map(|(it, _)| it.trim_matches(':')).filter(|it| !it.is_empty());
        Ok(json(&["."].into_iter().chain(named).skip(offset).take(limit).collect::<Vec<_>>()))
    }

    /// Without a prefix, lists all contexts. The caller holds a permit of `lists`.
    async fn by_prefix(
        &mut self,
        latest_only: bool,
        count_max: usize,
    ) -> Result<Vec<SchemaVersion>, Error> {
        let asked = self.target.text("subjectPrefix");
        let (prefix, name) = match asked.strip_prefix(ANY_CONTEXT) {
            Some(name) => (String::new(), name),
            None => (self.subject(&asked), ""),
        };
        let is_default_only = asked.starts_with(DEFAULT_CONTEXT) || self.context == DEFAULT_CONTEXT;
        let matches = |it: &SchemaVersion| {
            let (context, its) = subject::split(&it.subject);
            its.starts_with(name) && (context.is_empty() || !is_default_only)
        };
        self.select(VersionFilter::Prefix { prefix, latest_only }, count_max, matches).await
    }

    async fn list(
        &mut self,
        filter: VersionFilter,
        matches: impl FnMut(&SchemaVersion) -> bool,
    ) -> Result<Vec<SchemaVersion>, Error> {
        let _turn = self.lists.acquire().await;
        self.select(filter, usize::MAX, matches).await
    }

    /// The versions that the parameters `deleted`, `deletedOnly`, `offset` and `limit` select.
    async fn select(
        &mut self,
        filter: VersionFilter,
        count_max: usize,
        mut matches: impl FnMut(&SchemaVersion) -> bool,
    ) -> Result<Vec<SchemaVersion>, Error> {
        let (deleted, deleted_only) =
            (self.target.flag("deleted")?, self.target.flag("deletedOnly")?);
        let (mut offset, limit) = self.window()?;
        let (mut versions, mut after, mut bytes) = (Vec::new(), None, 0);
        loop {
            let page = self.call(RegistryCall::List { filter: filter.clone(), after }).await?;
            after = page.versions.last().map(|last| (last.subject.clone(), last.version));
            let wanted = page
                .versions
                .into_iter()
                .filter(|it| if it.is_deleted { deleted || deleted_only } else { !deleted_only });
            for version in wanted.filter(&mut matches) {
                if versions.len() >= limit.min(count_max) {
                    return Ok(versions);
                }
                if let Some(fewer) = offset.checked_sub(1) {
                    offset = fewer;
                    continue;
                }
                bytes += size_of_val(&version) + version.subject.len();
                versions.push(version);
            }
            if bytes > LIST_BYTES_MAX {
                return Err(too_large());
            }
            if !page.has_more {
                return Ok(versions);
            }
        }
    }

    /// A negative limit is none.
    fn window(&mut self) -> Result<(usize, usize), Error> {
        let mut number = |name| {
            Ok::<_, Error>(self.target.number::<i64>(name)?.and_then(|it| it.try_into().ok()))
        };
        Ok((number("offset")?.unwrap_or(0), number("limit")?.unwrap_or(usize::MAX)))
    }
}
