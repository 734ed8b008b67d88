//! Lists the source's registry and this one, and gets the source's definitions.

use std::{collections::BTreeMap, time::Duration};

use tidemark_coordinator::registry::Catalog;
use tidemark_mirror_core::verdict::Kind;
use tidemark_protocol::{
    ids::REGISTRY_TOPIC,
    messages::{
        CatalogEntry, CatalogPage, SchemaDefinition, SchemaId, StateRequest, StateResponse,
        state_digest,
    },
};
use tokio::time::Instant;

use super::{Obstacle, Round, remote_registry::RemoteRegistry, unexpected};
use crate::{source::Source, topics};

/// Where Confluent's registry and compatible ones keep their schemas.
const KAFKA_REGISTRY_TOPIC: &str = "_schemas";
/// More pages than a full registry has.
const PAGES_MAX: usize = 1_000;
pub(super) const REGISTRY_TIMEOUT: Duration = Duration::from_secs(10);

/// A schema, and its GUID if the source has told it.
pub(super) type Definition = (SchemaDefinition, Option<[u8; 16]>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Source,
    Here,
}

#[derive(Debug, Default)]
pub(super) struct Listing {
    /// `None` before the first reading.
    pub(super) revision: Option<u64>,
    pub(super) catalog: Catalog,
}

impl Listing {
    /// Returns false if the source has no such listing. A registry that changes between two pages is read
    /// again the next time, because the revision is that of the first.
    pub(super) async fn update(
        &mut self,
        round: &mut Round<'_>,
        side: Side,
    ) -> Result<bool, Obstacle> {
        let (mut known, mut after, mut new) = (round.known(self.revision), None, Self::default());
        for _ in 0..PAGES_MAX {
            let page = match Self::page(round, side, known.take(), after).await? {
                Some(StateResponse::Catalog(page)) => page,
                Some(StateResponse::Unchanged) => return Ok(true),
                Some(_) => return Err(unexpected()),
                None => return Ok(false),
            };
            new.revision.get_or_insert(page.revision);
            after = new.catalog.add(page);
            if after.is_none() {
                *self = new;
                return Ok(true);
            }
        }
        Err(Obstacle::Failed("the registry's listing does not end".to_owned()))
    }

    async fn page(
        round: &mut Round<'_>,
        side: Side,
        known: Option<u64>,
        after: Option<CatalogEntry>,
    ) -> Result<Option<StateResponse>, Obstacle> {
        if side == Side::Source {
            return round.ask(StateRequest::Catalog { known, after }).await;
        }
        let deadline = Instant::now() + REGISTRY_TIMEOUT;
        let page: Option<CatalogPage> =
            round.mirrors.registry.catalog(known, after, deadline).await?;
        Ok(Some(page.map_or(StateResponse::Unchanged, StateResponse::Catalog)))
    }
}

/// The registry at the URL in the source's file, or else that of a Tidemark source.
#[derive(Debug, Default)]
pub(super) struct SchemaSource {
    pub(super) listing: Listing,
    remote: Option<RemoteRegistry>,
    /// Stands for the topics that the source's user may describe, whose subjects it sees.
    visible: u64,
}

impl SchemaSource {
    /// Returns false if there is nothing to follow.
    pub(super) async fn read(&mut self, round: &mut Round<'_>) -> Result<bool, Obstacle> {
        let source = Source::read(&round.mirrors.node, &round.config.source).await?;
        if let Some(endpoint) = source.registry() {
            let remote = self.remote.get_or_insert_default();
            remote.update(endpoint, round.mode, &mut self.listing).await?;
            round.findings.extend(remote.warning().map(|it| Kind::Caveat.of_mirror(it)));
            return Ok(true);
        }
        let topics: Vec<&str> = round.client.cluster.topics.keys().map(|it| &**it).collect();
        let visible = state_digest(&topics);
        if self.remote.take().is_some() || visible != self.visible {
            (self.listing.revision, self.visible) = (None, visible);
        }
        if self.listing.update(round, Side::Source).await? {
            return Ok(true);
        }
        let has = |topic: &str| round.client.cluster.topics.contains_key(topic);
        // An operator who mirrors that topic keeps running the registry.
        if has(REGISTRY_TOPIC)
            || has(KAFKA_REGISTRY_TOPIC) && !topics::is_selected(round.config, KAFKA_REGISTRY_TOPIC)
        {
            let cure = "name the source's registry in its file, with `schema.registry.url`, or run \
                        `tidemark schema import`";
            return Err(Obstacle::Unavailable(cure.to_owned()));
        }
        Ok(false)
    }

    /// The revision of the last reading, if the source's brokers can tell whether it is still current.
    pub(super) fn revision(&self) -> Option<u64> {
        self.listing.revision.filter(|_| self.remote.is_none())
    }

    /// Takes at most `STATE_SCHEMAS_MAX` ids. Those that the source no longer has are left out.
    pub(super) async fn definitions(
        &self,
        round: &mut Round<'_>,
        ids: Vec<SchemaId>,
    ) -> Result<BTreeMap<SchemaId, Definition>, Obstacle> {
        if let Some(remote) = &self.remote {
            let found = |id: SchemaId| remote.definition(&id).cloned().map(|it| (id, it));
            return Ok(ids.into_iter().filter_map(found).collect());
        }
        let Some(StateResponse::Schemas(schemas)) = round.ask(StateRequest::Schemas(ids)).await?
        else {
            return Err(unexpected());
        };
        Ok(schemas.into_iter().map(|it| (it.id, (it.definition, Some(it.guid)))).collect())
    }
}
