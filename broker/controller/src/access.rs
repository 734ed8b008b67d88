//! The cluster's users, ACLs and client quotas.
//!
//! They are part of every broker's metadata, so brokers authorize requests locally with
//! [`Access::allows`].

mod host;
mod principal;
mod quotas;
mod rotation;
mod rules;
#[cfg(test)]
mod spelling_tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidemark_protocol::{
    ErrorCode, Failure, TimestampMs,
    messages::{Mechanism, Quota, QuotaEntity, Rule, Verifier},
    scram::{ITERATIONS_MAX, ITERATIONS_MIN},
};

pub use tidemark_protocol::messages::ANONYMOUS;

pub use self::rules::verdict::Verdict;
pub use self::{
    principal::{PRINCIPAL_BYTES_MAX, canonical_principal, is_same_principal},
    quotas::Quotas,
    rotation::OldPassword,
    rules::{Asker, Rules},
};
use crate::names::quote;

/// Most users of a cluster.
pub const USERS_MAX: usize = 10_000;
/// Most rules of a cluster.
pub const RULES_MAX: usize = 100_000;
/// Most changes in one command.
pub const CHANGES_MAX: usize = 1_000;
/// Longest name of a user, in bytes.
pub const USER_NAME_BYTES_MAX: usize = 128;
/// Longest salt of a password, in bytes. Tools make salts of about 30.
const SALT_BYTES_MAX: usize = 1024;
/// In a rule: each user, host or resource of the kind. See [`Rule`].
pub const ANY: &str = "*";

/// All users, rules and quotas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    /// Whether brokers refuse what no rule allows. Until then they only count it.
    pub enforced: bool,
    pub users: BTreeMap<String, User>,
    pub rules: Rules,
    pub quotas: Quotas,
    /// By user. There are none below feature level 6, so release 0.5.0 reads what is stored.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub old_passwords: BTreeMap<String, OldPassword>,
}

/// What a user logs in with.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// At most one for each mechanism.
    pub verifiers: Vec<Verifier>,
}

/// One change of users, rules and quotas. Each can be repeated: what is so already stays so.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessChange {
    /// Creates the user, or replaces its verifier for the mechanism.
    SetVerifier {
        user: String,
        verifier: Verifier,
    },
    /// Removes the user with its last verifier.
    RemoveVerifier {
        user: String,
        mechanism: Mechanism,
    },
    /// Removes the user, and the rules that name it: a later user of that name starts with none.
    RemoveUser {
        user: String,
    },
    AddRule(Rule),
    RemoveRule(Rule),
    /// A quota without any rate is removed.
    SetQuota {
        entity: QuotaEntity,
        quota: Quota,
    },
    /// See [`Access::enforced`].
    Enforce(bool),
    /// Replaces all verifiers, and makes the present ones the user's [`OldPassword`].
    RotatePassword {
        user: String,
        verifiers: Vec<Verifier>,
        until_ms: TimestampMs,
    },
}

impl AccessChange {
    /// Whether a cluster with room for it accepts the change.
    pub fn is_valid(&self) -> bool {
        self.check().is_ok()
    }

    /// Why not even a cluster with room for it accepts the change.
    pub fn check(&self) -> Result<(), Failure> {
        Access::default().change(self)
    }
}

impl Access {
    /// Whether users or rules have been made. Until then each client may do everything.
    pub fn is_used(&self) -> bool {
        self.enforced || !self.users.is_empty() || !self.rules.is_empty()
    }

    /// Expands a change so that it also removes the ACL or quota where it is stored under another spelling of its
    /// principal. The log holds the expanded changes, which every version applies alike.
    pub(crate) fn with_other_spellings(&self, change: &AccessChange) -> Vec<AccessChange> {
        let mut changes = vec![change.clone()];
        match change {
            AccessChange::RemoveRule(rule) => {
                let others = self.rules.other_spellings(rule);
                changes.extend(others.into_iter().map(AccessChange::RemoveRule));
            }
            AccessChange::SetQuota { entity, .. } => {
                let remove = |entity| AccessChange::SetQuota { entity, quota: Quota::default() };
                changes.extend(self.quotas.other_spellings(entity).into_iter().map(remove));
            }
            _ => {}
        }
        changes
    }

    /// Carries out a change, or says why it cannot be, and then changes nothing.
    pub(crate) fn change(&mut self, change: &AccessChange) -> Result<(), Failure> {
        match change {
            AccessChange::SetVerifier { user, verifier } => {
                check_user_name(user)?;
                if !self.users.contains_key(user) && self.users.len() >= USERS_MAX {
                    return Err(full("users", USERS_MAX));
                }
                let verifiers = &mut self.users.entry(user.clone()).or_default().verifiers;
                verifiers.retain(|known| known.mechanism != verifier.mechanism);
                verifiers.push(verifier.clone());
                verifiers.sort_by_key(|known| known.mechanism);
                self.old_passwords.remove(user);
            }
            AccessChange::RemoveVerifier { user, mechanism } => {
                self.old_passwords.remove(user);
                if let Some(known) = self.users.get_mut(user) {
                    known.verifiers.retain(|verifier| verifier.mechanism != *mechanism);
                    if known.verifiers.is_empty() {
                        self.users.remove(user);
                    }
                }
            }
            AccessChange::RemoveUser { user } => {
                self.users.remove(user);
                self.old_passwords.remove(user);
                self.rules.remove_user(user);
            }
            AccessChange::AddRule(rule) => {
                rules::check(rule)?;
                if self.rules.len() >= RULES_MAX && !self.rules.contains(rule) {
                    return Err(full("ACLs", RULES_MAX));
                }
                self.rules.insert(rule);
            }
            AccessChange::RemoveRule(rule) => self.rules.remove(rule),
            AccessChange::SetQuota { entity, quota } => self.quotas.set(entity, *quota)?,
            AccessChange::Enforce(enforced) => self.enforced = *enforced,
            AccessChange::RotatePassword { user, verifiers, until_ms } => {
                self.rotate(user, verifiers, *until_ms)?;
            }
        }
        Ok(())
    }
}

/// Checks a user's name: letters, digits and `._-@/+$#%~`. Clients escape other characters in different ways.
pub fn check_user_name(name: &str) -> Result<(), Failure> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-@/+$#%~".contains(c);
    if (1..=USER_NAME_BYTES_MAX).contains(&name.len())
        && name.chars().all(is_allowed)
        && name != ANONYMOUS
    {
        return Ok(());
    }
    let message = format!(
        "{} is not a valid user name: use 1 to {USER_NAME_BYTES_MAX} letters, digits and \
         characters among ._-@/+$#%~, and not {ANONYMOUS}",
        quote(name)
    );
    Err(Failure::new(ErrorCode::InvalidRequest, message))
}

/// Checks a verifier: each login with a password computes its iterations, and brokers do so for few logins at a time.
pub(crate) fn check_verifier(verifier: &Verifier) -> Result<(), Failure> {
    let Verifier { mechanism, iterations, salt, stored_key, server_key } = verifier;
    let (name, needed) = (mechanism.name(), mechanism.key_bytes());
    let message = if !(ITERATIONS_MIN..=ITERATIONS_MAX).contains(iterations) {
        format!(
            "a password needs {ITERATIONS_MIN} to {ITERATIONS_MAX} iterations, not {iterations}"
        )
    } else if let Some(key) = [stored_key, server_key].iter().find(|key| key.len() != needed) {
        format!("a key of {name} must have {needed} bytes, not {}", key.len())
    } else if salt.len() > SALT_BYTES_MAX {
        format!("a password's salt can have at most {SALT_BYTES_MAX} bytes, not {}", salt.len())
    } else {
        return Ok(());
    };
    Err(Failure::new(ErrorCode::InvalidRequest, message))
}

fn full(what: &str, max: usize) -> Failure {
    let message = format!("the cluster has reached its limit of {max} {what}; remove some first");
    Failure::new(ErrorCode::InvalidRequest, message)
}
