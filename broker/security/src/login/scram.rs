//! The broker's side of SCRAM (RFC 5802): the client proves that it knows the password, and does not send it.

use std::sync::Arc;

use tidemark_controller::access::Access;
use tidemark_protocol::{
    messages::{Mechanism, Verifier},
    scram::{attribute, from_text, to_text},
};

use super::{
    End, Reason, Step,
    known::{self, Found},
    malformed, refuse,
};

/// One login. After a refusal or a success it takes no further message.
#[derive(Debug)]
pub struct Scram {
    mechanism: Mechanism,
    challenged: Option<Box<Challenged>>,
}

/// What the second message of the client is checked against.
#[derive(Debug)]
struct Challenged {
    user: Arc<str>,
    found: Found,
    /// The header of the client's first message, which its second one has to repeat.
    header: String,
    /// Both nonces.
    nonce: String,
    /// Both messages so far, as they were on the wire. The proof covers them.
    exchange: String,
}

impl Scram {
    pub(super) fn new(mechanism: Mechanism) -> Self {
        Self { mechanism, challenged: None }
    }

    pub(super) fn next(&mut self, message: &[u8], access: &Access, nonce: &str) -> Step {
        let Ok(message) = std::str::from_utf8(message) else {
            return malformed("SCRAM messages must be UTF-8");
        };
        match self.challenged.take() {
            None => self.challenge(message, access, nonce),
            Some(challenged) => challenged.check(message),
        }
    }

    /// Answers `n,,n=USER,r=NONCE` with a longer nonce and the user's salt.
    fn challenge(&mut self, message: &str, access: &Access, nonce: &str) -> Step {
        let mut header = message.splitn(3, ',');
        let (Some(binding), Some(acts_as), Some(bare)) =
            (header.next(), header.next(), header.next())
        else {
            return malformed("the first SCRAM message must begin with `n,,`");
        };
        // `y`: the client knows how to bind a login to its TLS connection, and sees that the broker does not.
        if !matches!(binding, "n" | "y") {
            return malformed("SCRAM channel binding is not supported");
        }
        let mut parts = bare.split(',');
        let user = parts.next().and_then(|part| part.strip_prefix("n="));
        let theirs = parts.next().and_then(|part| part.strip_prefix("r="));
        let (Some(user), Some(theirs)) = (user, theirs.filter(|nonce| !nonce.is_empty())) else {
            return malformed("the first SCRAM message must contain a user name and a nonce");
        };
        let user = unescaped(user);
        let acts_as = acts_as.strip_prefix("a=").unwrap_or(acts_as);
        if !acts_as.is_empty() && unescaped(acts_as) != user {
            return refuse(Some(known::recorded_name(access, &user)), Reason::ForAnother);
        }
        let found = known::find(access, &user, &[self.mechanism]);
        let nonce = format!("{theirs}{nonce}");
        let salt = to_text(&found.verifier.salt);
        let challenge = format!("r={nonce},s={salt},i={}", found.verifier.iterations);
        self.challenged = Some(Box::new(Challenged {
            user: user.into(),
            found,
            header: message[..message.len() - bare.len()].to_owned(),
            nonce,
            exchange: format!("{bare},{challenge}"),
        }));
        Step::Challenge(challenge.into_bytes())
    }
}

impl Challenged {
    /// Decides on `c=HEADER,r=NONCE,p=PROOF`.
    fn check(self, message: &str) -> Step {
        let Self { user, found, header, nonce, exchange } = self;
        let Some((before, proof)) = message.rsplit_once(",p=") else {
            return malformed("the final SCRAM message must end with a proof");
        };
        let Some(proof) = from_text(proof) else {
            return malformed("the proof is not Base64");
        };
        if attribute(before, 'c').and_then(from_text).as_deref() != Some(header.as_bytes()) {
            return malformed("the final SCRAM message does not repeat the header of the first");
        }
        // librdkafka up to 2.6.0 puts its own nonce in front once more.
        if !attribute(before, 'r').is_some_and(|told| told.ends_with(&nonce)) {
            return malformed("the nonce does not match the one that the broker sent");
        }
        let exchange = format!("{exchange},{before}");
        let last = |it: &Verifier| format!("v={}", to_text(&it.signature(&exchange))).into_bytes();
        let accepted = found.accept(&user, |verifier| verifier.accepts(&exchange, &proof), last);
        Step::End(End::Decided(accepted.ok_or_else(|| found.refusal())))
    }
}

/// A name as the user writes it. kafka-python sends names without escaping them, so a lone `=` stays.
fn unescaped(name: &str) -> String {
    name.replace("=2C", ",").replace("=3D", "=")
}
