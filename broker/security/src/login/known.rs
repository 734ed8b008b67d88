//! The credentials against which clients are authenticated. An unknown user is indistinguishable
//! from an existing one, which prevents user enumeration.

use std::{ops::Bound, sync::Arc};

use tidemark_controller::access::{Access, User};
use tidemark_protocol::{
    TimestampMs,
    messages::{Mechanism, Verifier},
    scram::ITERATIONS_MIN,
};

use super::{Accepted, Reason, Refused};
use crate::access::Identity;

/// No user can have this name.
const UNKNOWN_NAME: &str = "<unknown>";

/// The verifier for a name.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) verifier: Verifier,
    /// The verifier of the user's old password, with the time until which it is valid.
    old: Option<(Arc<Verifier>, TimestampMs)>,
    /// Whether the user exists. If not, nothing can prove that a client is this user.
    is_known: bool,
    /// See [`recorded_name`].
    name: String,
}

impl Found {
    /// Accepts the client with the first of the user's verifiers that `is_right`. [`Logins`](super::Logins) has the clock,
    /// and refuses an old password after its end.
    pub(super) fn accept(
        &self,
        user: &Arc<str>,
        is_right: impl Fn(&Verifier) -> bool,
        last: impl Fn(&Verifier) -> Vec<u8>,
    ) -> Option<Accepted> {
        let old = self.old.iter().map(|(verifier, until_ms)| (&**verifier, Some(*until_ms)));
        let mut verifiers = [(&self.verifier, None)].into_iter().chain(old);
        let (verifier, until_ms) =
            verifiers.find(|(verifier, _)| is_right(verifier)).filter(|_| self.is_known)?;
        let identity = Identity::User(Arc::clone(user), Arc::new(verifier.clone()));
        Some(Accepted { identity, last: last(verifier), until_ms })
    }

    pub(super) fn refusal(self) -> Refused {
        let reason = if self.is_known { Reason::WrongPassword } else { Reason::UnknownUser };
        Refused { user: Some(self.name), reason }
    }
}

/// The user's verifier for the first of these mechanisms that it has.
pub(super) fn find(access: &Access, name: &str, mechanisms: &[Mechanism]) -> Found {
    let verifier_of = |user: &User| {
        let of = |mechanism| user.verifiers.iter().find(|known| known.mechanism == mechanism);
        mechanisms.iter().copied().find_map(of).cloned()
    };
    if let Some(verifier) = access.users.get(name).and_then(verifier_of) {
        let old = access.old_passwords.get(name).and_then(|old| {
            let same =
                old.verifiers.iter().find(|previous| previous.mechanism == verifier.mechanism)?;
            Some((Arc::new(same.clone()), old.until_ms))
        });
        return Found { verifier, old, is_known: true, name: name.to_owned() };
    }
    let later = access.users.range::<str, _>((Bound::Excluded(name), Bound::Unbounded));
    let mut others = later.chain(&access.users).map(|(_, user)| user);
    let model = others.find_map(verifier_of).unwrap_or_else(|| Verifier {
        mechanism: mechanisms[0],
        iterations: ITERATIONS_MIN,
        salt: vec![0; 32],
        stored_key: Vec::new(),
        server_key: Vec::new(),
    });
    Found {
        verifier: invent(name, model),
        old: None,
        is_known: false,
        name: recorded_name(access, name),
    }
}

/// The name under which a failed login is recorded. A name that no user has may be a password in the wrong
/// field, so it is replaced.
pub(super) fn recorded_name(access: &Access, name: &str) -> String {
    if access.users.contains_key(name) { name } else { UNKNOWN_NAME }.to_owned()
}

/// Invents a verifier that matches no password. It resembles `model`, the verifier of the next user
/// in the order of names, and depends on the model's secret key. So every broker invents the same
/// verifier at every attempt, and no client can tell it from a real one.
fn invent(name: &str, model: Verifier) -> Verifier {
    let derive = |what: &str| {
        let text = format!("{what} of {name} for {}", model.mechanism.name());
        Mechanism::ScramSha512.hmac(&model.server_key, text.as_bytes())
    };
    let mut salt = derive("salt");
    salt.truncate(model.salt.len());
    // Kafka's tools make salts of digits and small letters.
    if model.salt.iter().all(u8::is_ascii_alphanumeric) {
        for byte in &mut salt {
            *byte = b"0123456789abcdefghijklmnopqrstuvwxyz"[usize::from(*byte) % 36];
        }
    }
    let mut stored_key = derive("key");
    stored_key.truncate(model.stored_key.len());
    Verifier { salt, stored_key, ..model }
}
