//! PLAIN (RFC 4616): the client sends its password.

use std::{collections::HashSet, fmt, sync::Arc};

use tidemark_controller::access::Access;
use tidemark_protocol::messages::{Mechanism, Verifier};

use super::{
    Accepted, End, Reason, Refused, Step,
    known::{self, Found},
    malformed, refuse,
};

/// A password that is still to be compared.
pub struct PasswordCheck {
    user: Arc<str>,
    password: Vec<u8>,
    found: Found,
}

/// Passwords do not belong into logs.
impl fmt::Debug for PasswordCheck {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("PasswordCheck").field("user", &self.user).finish_non_exhaustive()
    }
}

/// Reads the only message: whom to act as, who logs in, and the password, with a zero byte after the first two.
///
/// librdkafka and Java leave the first part empty, kafka-python and aiokafka repeat the user there.
pub(super) fn read(message: &[u8], access: &Access) -> Step {
    let parts: Vec<_> = message.split(|byte| *byte == 0).collect();
    let [acts_as, user, password] = parts[..] else {
        return malformed(
            "a PLAIN message must contain a user name and a password, each after a NUL byte",
        );
    };
    let Ok(user) = std::str::from_utf8(user) else {
        return malformed("the user's name is not UTF-8");
    };
    if !acts_as.is_empty() && acts_as != user.as_bytes() {
        return refuse(Some(known::recorded_name(access, user)), Reason::ForAnother);
    }
    // Any of the two will do, and this one costs less.
    let mechanisms = [Mechanism::ScramSha256, Mechanism::ScramSha512];
    let found = known::find(access, user, &mechanisms);
    let password = password.to_vec();
    Step::End(End::Check(PasswordCheck { user: user.into(), password, found }))
}

impl PasswordCheck {
    /// Stands for the password and for what it is compared with, which changes with the user. Only for maps in memory.
    fn tag(&self, key: &[u8], verifier: &Verifier) -> Vec<u8> {
        let text = [&verifier.stored_key[..], self.user.as_bytes(), b"\0", &self.password];
        Mechanism::ScramSha256.hmac(key, &text.concat())
    }

    /// Accepts a password that was right before, as its tag shows.
    pub(super) fn recall(&self, key: &[u8], tags: &HashSet<Vec<u8>>) -> Option<Accepted> {
        self.found.accept(&self.user, |it| tags.contains(&self.tag(key, it)), |_| Vec::new())
    }

    /// Like [`Self::run`], and returns the tag of a right password too.
    pub(super) fn run_with_tag(self, key: &[u8]) -> Result<(Accepted, Vec<u8>), Refused> {
        let is_right = |verifier: &Verifier| verifier.accepts_password(&self.password);
        let accepted = self.found.accept(&self.user, is_right, |verifier| self.tag(key, verifier));
        let mut accepted = accepted.ok_or_else(|| self.found.refusal())?;
        let tag = std::mem::take(&mut accepted.last);
        Ok((accepted, tag))
    }

    /// Takes as long for a user that does not exist.
    pub fn run(self) -> Result<Accepted, Refused> {
        self.run_with_tag(&[]).map(|(accepted, _)| accepted)
    }
}
