//! Authenticates connections with SCRAM-SHA-256 (RFC 5802). The password is never sent, and
//! authentication is mutual.

use std::{
    fmt,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use tidemark_protocol::{
    messages::{AuthenticateRequest, Mechanism},
    scram::{attribute, from_text, prove, to_text},
};
use tokio::{task::spawn_blocking, time::Instant};
use uuid::Uuid;

use crate::{
    connection::Connection,
    error::{ConnectError, RequestError},
};

const MECHANISM: Mechanism = Mechanism::ScramSha256;
/// Most iterations that a broker may ask for: a false one could keep the client busy.
const ITERATIONS_MAX: u32 = 1_000_000;

/// As whom a client logs in on each connection.
pub(crate) struct Login {
    user: String,
    password: String,
    /// The salted password, and for what it was computed: brokers ask for the same each time.
    salted: Mutex<Option<(Challenge, Vec<u8>)>>,
}

/// What a broker asks the password to be salted with.
#[derive(Clone, PartialEq, Eq)]
struct Challenge {
    salt: Vec<u8>,
    iterations: u32,
}

/// Passwords do not belong into logs.
impl fmt::Debug for Login {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

impl Login {
    pub(crate) fn new(user: String, password: String) -> Self {
        Self { user, password, salted: Mutex::default() }
    }

    /// Logs in on a new connection, within `limit`.
    pub(crate) async fn log_in(
        self: &Arc<Self>,
        connection: &Connection,
        address: &Arc<str>,
        limit: Duration,
    ) -> Result<(), ConnectError> {
        let deadline = Instant::now() + limit;
        let refused = |reason: &str| ConnectError::LoginRefused {
            address: address.clone(),
            user: self.user.as_str().into(),
            reason: reason.into(),
        };
        let ask = async |message: String| {
            let request =
                AuthenticateRequest { mechanism: MECHANISM, message: message.into_bytes() };
            let answer = connection.request(&request, Vec::new(), Duration::ZERO, deadline).await;
            let (answer, _) = answer.map_err(|error| match error {
                RequestError::Refused(failure) if !failure.code.is_retriable() => {
                    refused(&failure.message)
                }
                error => ConnectError::of_setup(&error, address, limit),
            })?;
            String::from_utf8(answer.message).map_err(|_| refused(NO_SCRAM))
        };
        let nonce = Uuid::new_v4().simple().to_string();
        let user = self.user.replace('=', "=3D").replace(',', "=2C");
        let first = format!("n={user},r={nonce}");
        let challenge = ask(format!("n,,{first}")).await?;
        let (both_nonces, wanted) = read(&challenge, &nonce).ok_or_else(|| refused(NO_SCRAM))?;
        let salted = self.salt(wanted).await;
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
    async fn salt(self: &Arc<Self>, wanted: Challenge) -> Vec<u8> {
        let last = |this: &Self| this.salted.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some((for_what, salted)) = last(self)
            && for_what == wanted
        {
            return salted;
        }
        let this = Arc::clone(self);
        let salting = spawn_blocking(move || {
            let password = this.password.as_bytes();
            let salted = MECHANISM.salt(password, &wanted.salt, wanted.iterations);
            let mut last = this.salted.lock().unwrap_or_else(PoisonError::into_inner);
            *last = Some((wanted, salted.clone()));
            salted
        });
        salting.await.expect("salting does not panic")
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

    #[test]
    fn the_password_does_not_show_in_debug_texts() {
        let login = Login::new("shop".to_owned(), "secret".to_owned());
        assert_eq!(format!("{login:?}"), "Login { user: \"shop\", .. }");
    }
}
