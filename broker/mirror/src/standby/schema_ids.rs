//! Keeps the schema ids that are assigned here apart from those that the source's records may name.

use tidemark_controller::mirror_facts::FactChange;
use tidemark_coordinator::registry::Catalog;
use tidemark_protocol::{
    Failure,
    messages::{MirrorWaiver, RegistryCall, RegistryResponse},
    subject::claim::{Claim, origin_of},
};
use tokio::time::Instant;

use super::{
    schema_source::REGISTRY_TIMEOUT,
    schemas::{CheckedSchemas, Reading},
};
use crate::Mirrors;

/// Keeps the source's ids free, before its first record is copied.
pub(crate) async fn prepare(
    mirrors: &Mirrors,
    cluster_id: &str,
    source: &CheckedSchemas,
) -> Result<(), Failure> {
    if source.reading == Reading::Done {
        reserve(mirrors, &source.catalog, true).await.map(drop)
    } else {
        claim_unknown(mirrors, cluster_id).await
    }
}

/// Makes schemas that are registered here get ids far above those of `source`, which is empty if it is
/// unknown. Records can arrive before their schema, so this comes before the first of them. Returns a warning
/// if no ids are left.
pub(super) async fn reserve(
    mirrors: &Mirrors,
    source: &Catalog,
    is_first: bool,
) -> Result<Option<String>, Failure> {
    match contexts(mirrors).await?.reservation(source, is_first) {
        Ok(Some(max_id)) => {
            call(mirrors, RegistryCall::ReserveIds { context: String::new(), max_id }).await?;
            tracing::info!("schemas that are registered here now get ids above {max_id}");
            Ok(None)
        }
        Ok(None) => Ok(None),
        Err(why) => Ok(Some(format!(
            "{why} for this cluster; register no schema here before a planned promotion"
        ))),
    }
}

pub(super) async fn claim(mirrors: &Mirrors, claims: Vec<Claim>) -> Result<(), Failure> {
    for claim in claims {
        call(mirrors, claim.reservation()).await?;
    }
    Ok(())
}

/// Keeps all ids for a source whose newest schemas cannot be read.
pub(super) async fn claim_unknown(mirrors: &Mirrors, cluster_id: &str) -> Result<(), Failure> {
    // An earlier release may have started the mirror without a reservation.
    reserve(mirrors, &Catalog::default(), true).await?;
    claim(mirrors, contexts(mirrors).await?.open_claims(origin_of(cluster_id))).await
}

/// Stores the operator's consent to overlapping ids, if it is among these waivers.
pub(crate) async fn store_consent(
    mirrors: &Mirrors,
    mirror: &str,
    waivers: &[MirrorWaiver],
) -> Result<(), Failure> {
    if waivers.contains(&MirrorWaiver::SchemaIds) {
        mirrors.store(FactChange::AllowIdOverlap { mirror: mirror.to_owned() }).await?;
    }
    Ok(())
}

async fn contexts(mirrors: &Mirrors) -> Result<Catalog, Failure> {
    Ok(Catalog::of_contexts(call(mirrors, RegistryCall::Contexts).await?.contexts))
}

async fn call(mirrors: &Mirrors, call: RegistryCall) -> Result<RegistryResponse, Failure> {
    let outcome = mirrors.registry.call(call, Instant::now() + REGISTRY_TIMEOUT).await;
    outcome
        .map_err(|it| Failure::new(it.code, format!("cannot reserve schema ids: {}", it.message)))
}
