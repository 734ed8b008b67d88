//! Entry points for the fuzz targets in `broker/fuzz/`: the parsers that an unauthenticated client
//! can reach.

use std::{sync::Arc, time::SystemTime};

use rustls::pki_types::CertificateDer;
use tidemark_controller::access::{Access, User, canonical_principal};
use tidemark_protocol::messages::{Mechanism, Verifier};
use tidemark_tls::Member;

use crate::{
    login::{End, IssuerConfig, Issuers, Login, Sasl, Step},
    tls::principal,
};

/// Gives each line of `messages` to a login with each mechanism. `terms` and `keys` are the files of an issuer of tokens.
///
/// # Panics
/// If a login succeeds.
pub fn login(messages: &[u8], terms: &[u8], keys: &[u8]) {
    let issuer = Arc::new(issuers(terms, keys).expect("the files of an issuer"));
    // No line has this password.
    let verifier = |mechanism| Verifier::of_password(mechanism, "two\nlines", b"salt".into(), 1);
    let mut access = Access::default();
    access.users.insert("shop".to_owned(), User { verifiers: Mechanism::ALL.map(verifier).into() });
    for sasl in Sasl::ALL {
        let mut login = Login::with(sasl, Some(Arc::clone(&issuer)));
        let decision = messages.split(|byte| *byte == b'\n').find_map(|message| {
            match login.next(message, &access, "nonce") {
                Step::Challenge(_) => None,
                Step::End(End::Decided(decision)) => Some(decision),
                Step::End(End::Check(check)) => Some(check.run()),
                Step::End(End::AwaitKey(token)) => Some(token.decide()),
            }
        });
        assert!(
            decision.is_none_or(|decision| decision.is_err()),
            "{sasl:?} accepts a client without credentials"
        );
    }
}

fn issuers(terms: &[u8], keys: &[u8]) -> Result<Issuers, String> {
    let configs = IssuerConfig::parse_all(terms, |_| Ok((keys.to_vec(), SystemTime::UNIX_EPOCH)))?;
    Issuers::new(configs, &Issuers::default())
}

/// Reads a key set, as an issuer's server could send it.
pub fn token_keys(keys: &[u8]) {
    std::hint::black_box(issuers(b"issuer = 'a'\naudience = 'b'", keys).is_ok());
}

/// Reads the principal of an ACL.
///
/// # Panics
/// If its canonical form is not stable.
pub fn principal_name(name: &[u8]) {
    let name = String::from_utf8_lossy(name);
    let canonical = canonical_principal(&name);
    assert_eq!(canonical_principal(&canonical), canonical);
}

/// Reads the names in a certificate.
///
/// # Panics
/// If its subject could be taken for a user with a password, or could begin a line of the log.
pub fn certificate(der: &[u8]) {
    let certificate = CertificateDer::from(der);
    std::hint::black_box(Member::of(&certificate));
    if let Ok(name) = principal(&certificate) {
        assert!(name.contains(['=', ':']) && !name.contains(['\n', '\r']), "{name:?}");
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    /// Each seed, and each with one byte changed.
    fn replay(target: &str, run: impl Fn(&[u8])) {
        let corpus: Vec<_> = fs::read_dir(format!("fuzz/corpus/{target}")).unwrap().collect();
        assert!(!corpus.is_empty(), "the corpus of {target} is empty");
        for entry in corpus {
            let seed = fs::read(entry.unwrap().path()).unwrap();
            run(&seed);
            for at in 0..seed.len() {
                run(&[&seed[..at], b"\n", &seed[at + 1..]].concat());
            }
        }
    }

    #[test]
    fn no_seed_logs_in() {
        let read = |name| fs::read(format!("../../tests/data/tokens/{name}")).unwrap();
        let (terms, keys) = (read("token-issuer.toml"), read("token-keys.json"));
        replay("login", |messages| super::login(messages, &terms, &keys));
    }

    #[test]
    fn no_seed_breaks_the_parsers_of_keys_and_names() {
        replay("token_keys", super::token_keys);
        replay("principal_name", super::principal_name);
    }

    #[test]
    fn no_seed_has_a_misleading_name() {
        replay("certificate", super::certificate);
    }
}
