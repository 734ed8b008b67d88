//! Authenticates connections with SCRAM-SHA-256 (RFC 5802). The password is never sent, and
//! authentication is mutual.

use std::sync::{Mutex, PoisonError};

use tidemark_protocol::{
    ErrorCode, Failure,
    messages::{AuthenticateRequest, Mechanism},
    scram::{attribute, from_text, prove, to_text},
};
use tokio::{task::spawn_blocking, time::Instant};
use uuid::Uuid;

use crate::{connection::Connection, error::RequestError};

const MECHANISM: Mechanism = Mechanism::ScramSha256;
/// Most iterations that a broker may ask for: a false one could keep the client busy.
const ITERATIONS_MAX: u32 = 1_000_000;

/// The last salted password, and for what it was computed: brokers ask for the same each time.
#[derive(Default)]
pub(super) struct Scram(Mutex<Option<Salted>>);

#[derive(Clone)]
struct Salted {
    password: String,
    challenge: Challenge,
    bytes: Vec<u8>,
}

/// What a broker asks the password to be salted with.
#[derive(Clone, PartialEq, Eq)]
struct Challenge {
    salt: Vec<u8>,
    iterations: u32,
}

impl Scram {
    /// Logs in on a new connection. `NotAuthenticated` also stands for a broker that fails its own proof.
    pub(super) async fn log_in(
        &self,
        connection: &Connection,
        user: &str,
        password: &str,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        let refused =
            |reason: &str| RequestError::Refused(Failure::new(ErrorCode::NotAuthenticated, reason));
        let ask = async |message: String| {
            let request =
                AuthenticateRequest { mechanism: MECHANISM, message: message.into_bytes() };
            let answer = connection.ask(&request, deadline).await?;
            String::from_utf8(answer.message).map_err(|_| refused(NO_SCRAM))
        };
        let nonce = Uuid::new_v4().simple().to_string();
        let user = user.replace('=', "=3D").replace(',', "=2C");
        let first = format!("n={user},r={nonce}");
        let challenge = ask(format!("n,,{first}")).await?;
        let (both_nonces, wanted) = read(&challenge, &nonce).ok_or_else(|| refused(NO_SCRAM))?;
        let salted = self.salt(password, wanted).await;
        let before = format!("c={},r={both_nonces}", to_text(b"n,,"));
        let (proof, signature) =
            prove(MECHANISM, &salted, &format!("{first},{challenge},{before}"));
        let last = ask(format!("{before},p={}", to_text(&proof))).await?;
        if attribute(&last, 'v').and_then(from_text) != Some(signature) {
            return Err(refused("the broker's SCRAM signature is invalid: it may be an impostor"));
        }
        Ok(())
    }

    /// Computes the salted password, which takes milliseconds, or takes that of the last login.
    async fn salt(&self, password: &str, challenge: Challenge) -> Vec<u8> {
        let last = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(salted) = last().clone()
            && salted.password == password
            && salted.challenge == challenge
        {
            return salted.bytes;
        }
        let password = password.to_owned();
        let salting = spawn_blocking(move || {
            let bytes = MECHANISM.salt(password.as_bytes(), &challenge.salt, challenge.iterations);
            Salted { password, challenge, bytes }
        });
        let salted = salting.await.expect("salting does not panic");
        last().insert(salted).bytes.clone()
    }
}

const NO_SCRAM: &str = "the broker's response is not a valid SCRAM message";

/// Both nonces, and how to salt the password. `None`: the message is wrong, or answers another one.
fn read<'m>(challenge: &'m str, nonce: &str) -> Option<(&'m str, Challenge)> {
    let nonces = attribute(challenge, 'r').filter(|nonces| nonces.starts_with(nonce))?;
    let salt = attribute(challenge, 's').and_then(from_text)?;
    let iterations = attribute(challenge, 'i')?.parse().ok();
    let iterations = iterations.filter(|count| (1..=ITERATIONS_MAX).contains(count))?;
    (nonces.len() > nonce.len()).then_some((nonces, Challenge { salt, iterations }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_challenge_that_is_not_for_this_login_is_none() {
        assert!(read("r=abcd,s=AAAA,i=4096", "abc").is_some());
        for wrong in [
            "",
            "r=abc,s=AAAA,i=4096",
            "r=xabc,s=AAAA,i=4096",
            "r=abcd,s=?,i=4096",
            "r=abcd,s=AAAA,i=0",
            "r=abcd,s=AAAA,i=1000001",
            "r=abcd,s=AAAA",
        ] {
            assert!(read(wrong, "abc").is_none(), "{wrong}");
        }
    }
}
