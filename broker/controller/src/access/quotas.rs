//! Client quotas, and the choice of the quota that applies to a client.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{Quota, QuotaEntity},
};

use super::canonical_principal;
use crate::names::quote;

/// Most quotas of a cluster.
const QUOTAS_MAX: usize = 10_000;
/// Longest name of a user or client id with a quota, in bytes.
const NAME_BYTES_MAX: usize = 1024;
/// In place of a name: each that has no quota of its own.
const EACH: &str = "";

/// The quotas of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<(QuotaEntity, Quota)>", into = "Vec<(QuotaEntity, Quota)>")]
pub struct Quotas {
    stored: BTreeMap<QuotaEntity, Quota>,
    /// The stored entities whose user is not in canonical form, by their canonical form.
    spellings: BTreeMap<QuotaEntity, BTreeSet<QuotaEntity>>,
}

impl Quotas {
    pub fn is_empty(&self) -> bool {
        self.stored.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&QuotaEntity, &Quota)> {
        self.stored.iter()
    }

    /// The quota of an entity, under any spelling of its user.
    pub fn get(&self, entity: &QuotaEntity) -> Option<&Quota> {
        self.stored.get(entity).or_else(|| self.find(&canonical(entity)))
    }

    /// Like [`Quotas::get`], for an entity in canonical form. Earlier versions could store several spellings, and applied
    /// only the canonical one, so that one has precedence.
    fn find(&self, entity: &QuotaEntity) -> Option<&Quota> {
        self.stored.get(entity).or_else(|| self.stored.get(self.spellings.get(entity)?.first()?))
    }

    /// The stored entities that differ from `entity` only in the spelling of the user.
    pub(super) fn other_spellings(&self, entity: &QuotaEntity) -> Vec<QuotaEntity> {
        let canonical = canonical(entity);
        let all = self.spellings.get(&canonical).into_iter().flatten().chain([&canonical]);
        all.filter(|other| *other != entity && self.stored.contains_key(other)).cloned().collect()
    }

    /// The rate for a client, and the clients that share it. The most special quota with such a rate counts, in
    /// Kafka's order.
    pub fn rate(
        &self,
        (user, client_id): (&str, &str),
        rate: impl Fn(&Quota) -> Option<u64>,
    ) -> Option<(QuotaEntity, u64)> {
        if self.is_empty() {
            return None;
        }
        let levels = [
            (Some(user), Some(client_id)),
            (Some(user), Some(EACH)),
            (Some(user), None),
            (Some(EACH), Some(client_id)),
            (Some(EACH), Some(EACH)),
            (Some(EACH), None),
            (None, Some(client_id)),
            (None, Some(EACH)),
        ];
        let entity = |user: Option<&str>, client_id: Option<&str>| QuotaEntity {
            user: user.map(str::to_owned),
            client_id: client_id.map(str::to_owned),
            ip: None,
        };
        levels.into_iter().find_map(|(of_user, of_client)| {
            let rate = rate(self.find(&entity(of_user, of_client))?)?;
            Some((entity(of_user.map(|_| user), of_client.map(|_| client_id)), rate))
        })
    }

    /// Connections a second from an address.
    pub fn connection_rate(&self, ip: IpAddr) -> Option<(QuotaEntity, u64)> {
        if self.is_empty() {
            return None;
        }
        let entity = |ip: String| QuotaEntity { ip: Some(ip), ..QuotaEntity::default() };
        let own = entity(ip.to_canonical().to_string());
        let rate = |entity: &_| self.stored.get(entity)?.connection_creation_rate;
        let rate = rate(&own).or_else(|| rate(&entity(EACH.to_owned())))?;
        Some((own, rate))
    }

    /// Sets the quota of an entity; without any rate it is removed.
    pub(super) fn set(&mut self, entity: &QuotaEntity, quota: Quota) -> Result<(), Failure> {
        check(entity, quota)?;
        if quota == Quota::default() {
            self.remove(entity);
            return Ok(());
        }
        if self.stored.len() >= QUOTAS_MAX && !self.stored.contains_key(entity) {
            return Err(super::full("quotas", QUOTAS_MAX));
        }
        self.insert(entity.clone(), quota);
        Ok(())
    }

    fn insert(&mut self, entity: QuotaEntity, quota: Quota) {
        let canonical = canonical(&entity);
        if canonical != entity {
            self.spellings.entry(canonical).or_default().insert(entity.clone());
        }
        self.stored.insert(entity, quota);
    }

    fn remove(&mut self, entity: &QuotaEntity) {
        self.stored.remove(entity);
        let canonical = canonical(entity);
        let Some(spellings) = self.spellings.get_mut(&canonical) else { return };
        spellings.remove(entity);
        if spellings.is_empty() {
            self.spellings.remove(&canonical);
        }
    }
}

fn canonical(entity: &QuotaEntity) -> QuotaEntity {
    let user = entity.user.as_deref().map(|user| canonical_principal(user).into_owned());
    QuotaEntity { user, ..entity.clone() }
}

fn check(entity: &QuotaEntity, quota: Quota) -> Result<(), Failure> {
    let QuotaEntity { user, client_id, ip } = entity;
    let Quota { producer_byte_rate, consumer_byte_rate, connection_creation_rate } = quota;
    let bytes = [producer_byte_rate, consumer_byte_rate];
    let rates = [producer_byte_rate, consumer_byte_rate, connection_creation_rate];
    let is_address = |text: &str| text.parse().is_ok_and(|ip: IpAddr| ip == ip.to_canonical());
    let message = if ip.is_some() == (user.is_some() || client_id.is_some()) {
        "a quota applies to a user, a client id or both, or to an IP address".to_owned()
    } else if let Some(ip) = ip.as_ref().filter(|ip| *ip != EACH && !is_address(ip)) {
        format!("{} is not an IP address", quote(ip))
    } else if [user, client_id].into_iter().flatten().any(|name| name.len() > NAME_BYTES_MAX) {
        format!("a quota's entity name can have at most {NAME_BYTES_MAX} bytes")
    } else if ip.is_some() && bytes.iter().any(Option::is_some) {
        "an IP address supports only the connection_creation_rate quota".to_owned()
    } else if ip.is_none() && connection_creation_rate.is_some() {
        "connection_creation_rate applies only to IP addresses".to_owned()
    } else if rates.contains(&Some(0)) {
        "a rate must be at least 1; remove the quota to lift the limit".to_owned()
    } else {
        return Ok(());
    };
    Err(Failure::new(ErrorCode::InvalidRequest, message))
}

impl From<Vec<(QuotaEntity, Quota)>> for Quotas {
    fn from(list: Vec<(QuotaEntity, Quota)>) -> Self {
        let mut quotas = Self::default();
        for (entity, quota) in list {
            quotas.insert(entity, quota);
        }
        quotas
    }
}

impl From<Quotas> for Vec<(QuotaEntity, Quota)> {
    fn from(quotas: Quotas) -> Self {
        quotas.stored.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entity(user: Option<&str>, client_id: Option<&str>) -> QuotaEntity {
        QuotaEntity {
            user: user.map(str::to_owned),
            client_id: client_id.map(str::to_owned),
            ip: None,
        }
    }

    #[test]
    fn the_most_special_quota_counts() {
        let levels = [
            (None, Some("")),
            (None, Some("app")),
            (Some(""), None),
            (Some(""), Some("")),
            (Some(""), Some("app")),
            (Some("shop"), None),
            (Some("shop"), Some("")),
            (Some("shop"), Some("app")),
        ];
        let mut quotas = Quotas::default();
        let rate = |quota: &Quota| quota.producer_byte_rate;
        assert_eq!(quotas.rate(("shop", "app"), rate), None);
        for ((user, client_id), bytes) in levels.into_iter().zip(1..) {
            let quota = Quota { producer_byte_rate: Some(bytes), ..Quota::default() };
            quotas.set(&entity(user, client_id), quota).unwrap();
            let share = entity(user.map(|_| "shop"), client_id.map(|_| "app"));
            assert_eq!(quotas.rate(("shop", "app"), rate), Some((share, bytes)));
        }
        assert_eq!(quotas.rate(("shop", "app"), |quota| quota.consumer_byte_rate), None);
        quotas.set(&entity(Some("shop"), Some("app")), Quota::default()).unwrap();
        assert_eq!(quotas.rate(("shop", "app"), rate).unwrap().1, 7, "the last one is removed");
    }

    #[test]
    fn an_address_has_a_quota_for_connections_only() {
        let mut quotas = Quotas::default();
        let ip = |text: &str| QuotaEntity { ip: Some(text.to_owned()), ..QuotaEntity::default() };
        let connections = Quota { connection_creation_rate: Some(5), ..Quota::default() };
        let bytes = Quota { consumer_byte_rate: Some(5), ..Quota::default() };
        for (entity, quota) in [
            (ip("host.example"), connections),
            (ip("::ffff:10.0.0.1"), connections),
            (ip("10.0.0.1"), bytes),
            (entity(Some("shop"), None), connections),
            (QuotaEntity::default(), bytes),
            (QuotaEntity::default(), Quota::default()),
            (entity(None, Some("app")), Quota { producer_byte_rate: Some(0), ..bytes }),
        ] {
            let refused = quotas.set(&entity, quota).expect_err(&format!("{entity:?} {quota:?}"));
            assert_eq!(refused.code, ErrorCode::InvalidRequest);
        }
        quotas.set(&ip(""), connections).unwrap();
        let mapped = "::ffff:10.0.0.1".parse().unwrap();
        assert_eq!(quotas.connection_rate(mapped), Some((ip("10.0.0.1"), 5)));
    }
}
