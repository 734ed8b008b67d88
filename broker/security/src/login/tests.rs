//! Message-level tests of authentication.

use proptest::prelude::*;
use tidemark_controller::access::User;
use tidemark_protocol::{
    messages::Verifier,
    scram::{attribute, from_text, prove, to_text},
};

use super::*;

const NONCE: &str = "3rfcNHYJY1ZVvWVs7j";
const SHA_256: Mechanism = Mechanism::ScramSha256;

/// A cluster whose users have these passwords, for both mechanisms.
fn cluster(users: &[(&str, &str)]) -> Access {
    let mut access = Access::default();
    for (name, password) in users {
        let salt = format!("salt{name}").into_bytes();
        let of = |mechanism| Verifier::of_password(mechanism, password, salt.clone(), 4096);
        let verifiers = Mechanism::ALL.map(of).into();
        access.users.insert((*name).to_owned(), User { verifiers });
    }
    access
}

fn challenge(step: Step) -> String {
    match step {
        Step::Challenge(bytes) => String::from_utf8(bytes).unwrap(),
        Step::End(end) => panic!("{end:?}"),
    }
}

fn decision(step: Step) -> Result<Accepted, Refused> {
    match step {
        Step::End(End::Decided(decision)) => decision,
        Step::End(End::Check(check)) => check.run(),
        Step::End(End::AwaitKey(token)) => token.decide(),
        Step::Challenge(text) => panic!("{}", String::from_utf8_lossy(&text)),
    }
}

fn reason(step: Step) -> Reason {
    decision(step).unwrap_err().reason
}

/// A client that may write its messages in a way of its own.
struct Client {
    mechanism: Mechanism,
    header: &'static str,
    /// What is in front of the nonce in its second message.
    before_nonce: &'static str,
}

impl Client {
    const USUAL: Self = Self { mechanism: SHA_256, header: "n,,", before_nonce: "" };

    /// The second message, which answers the challenge, and the signature that has to follow.
    fn proof(&self, first: &str, challenge: &str, password: &str) -> (String, String) {
        let salt = from_text(attribute(challenge, 's').unwrap()).unwrap();
        let iterations = attribute(challenge, 'i').unwrap().parse().unwrap();
        let salted = self.mechanism.salt(password.as_bytes(), &salt, iterations);
        let (header, nonce) = (to_text(self.header.as_bytes()), attribute(challenge, 'r').unwrap());
        let before = format!("c={header},r={}{nonce}", self.before_nonce);
        let (proof, signature) =
            prove(self.mechanism, &salted, &format!("{first},{challenge},{before}"));
        (format!("{before},p={}", to_text(&proof)), format!("v={}", to_text(&signature)))
    }

    fn log_in(&self, access: &Access, (user, password): (&str, &str)) -> Result<Accepted, Refused> {
        let mut login = Login::with(Sasl::Scram(self.mechanism), None);
        let first = format!("n={user},r=client");
        let step = login.next(format!("{}{first}", self.header).as_bytes(), access, NONCE);
        let (proof, signature) = self.proof(&first, &challenge(step), password);
        let accepted = decision(login.next(proof.as_bytes(), access, NONCE))?;
        assert_eq!(accepted.last, signature.as_bytes(), "the broker proves itself, too");
        Ok(accepted)
    }
}

#[test]
fn the_exchange_of_rfc_7677_is_as_printed() {
    let salt = from_text("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
    let mut access = Access::default();
    let verifiers = vec![Verifier::of_password(SHA_256, "pencil", salt, 4096)];
    access.users.insert("user".to_owned(), User { verifiers });
    let mut login = Login::with(Sasl::Scram(SHA_256), None);
    let nonce = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    let step = login.next(b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO", &access, nonce);
    let printed = "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
        s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
    assert_eq!(challenge(step), printed);
    let proof = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
        p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
    let accepted = decision(login.next(proof.as_bytes(), &access, nonce)).unwrap();
    assert_eq!(accepted.identity.name(), Some("user"));
    assert_eq!(accepted.last, b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
}

/// Its proof is one of SHA-1, which no client of Kafka's has. The messages before it are the same.
#[test]
fn the_challenge_of_rfc_5802_is_as_printed() {
    let salt = from_text("QSXCR+Q6sek8bf92").unwrap();
    let mut access = Access::default();
    let verifiers = vec![Verifier::of_password(SHA_256, "pencil", salt, 4096)];
    access.users.insert("user".to_owned(), User { verifiers });
    let step = Login::with(Sasl::Scram(SHA_256), None).next(
        b"n,,n=user,r=fyko+d2lbbFgONRv9qkxdawL",
        &access,
        NONCE,
    );
    let printed = "r=fyko+d2lbbFgONRv9qkxdawL3rfcNHYJY1ZVvWVs7j,s=QSXCR+Q6sek8bf92,i=4096";
    assert_eq!(challenge(step), printed);
}

#[test]
fn the_right_password_logs_in_with_each_mechanism() {
    let access = cluster(&[("shop", "geheim, =\u{e4}"), ("audit", "other")]);
    for mechanism in Mechanism::ALL {
        let client = Client { mechanism, ..Client::USUAL };
        let accepted = client.log_in(&access, ("shop", "geheim, =\u{e4}")).unwrap();
        assert_eq!(accepted.identity.name(), Some("shop"));
        let refused = client.log_in(&access, ("shop", "other")).unwrap_err();
        let user = Some("shop".to_owned());
        assert_eq!(refused, Refused { user, reason: Reason::WrongPassword });
    }
}

#[test]
fn clients_with_habits_of_their_own_log_in() {
    let access = cluster(&[("shop", "secret")]);
    let doubles_its_nonce = Client { before_nonce: "client", ..Client::USUAL };
    let knows_binding = Client { header: "y,,", ..Client::USUAL };
    let names_itself_twice = Client { header: "n,a=shop,", ..Client::USUAL };
    for client in [doubles_its_nonce, knows_binding, names_itself_twice] {
        client.log_in(&access, ("shop", "secret")).unwrap();
    }
}

#[test]
fn a_nonce_of_another_login_is_refused() {
    let access = cluster(&[("shop", "secret")]);
    let mut login = Login::with(Sasl::Scram(SHA_256), None);
    let first = "n=shop,r=client";
    let begun = login.next(format!("n,,{first}").as_bytes(), &access, "newer");
    let older = challenge(begun).replace("newer", NONCE);
    let (proof, _) = Client::USUAL.proof(first, &older, "secret");
    let refused = reason(login.next(proof.as_bytes(), &access, "newer"));
    assert_eq!(refused, Reason::Malformed("the nonce does not match the one that the broker sent"));
}

#[test]
fn names_are_unescaped_once_and_may_be_unescaped_already() {
    for (sent, known) in [("a=2Cb", "a,b"), ("a=3D2C", "a=2C"), ("a=b", "a=b"), ("=", "=")] {
        let mut access = cluster(&[("shop", "secret")]);
        access.users.insert(known.to_owned(), access.users["shop"].clone());
        let refused = Client::USUAL.log_in(&access, (sent, "wrong")).unwrap_err();
        assert_eq!(refused.user.as_deref(), Some(known));
    }
}

#[test]
fn a_name_that_no_user_has_is_not_kept_because_it_may_be_a_password() {
    let refused = Client::USUAL.log_in(&cluster(&[("shop", "secret")]), ("secret", "shop"));
    assert!(!format!("{:?}", refused.unwrap_err()).contains("secret"));
}

#[test]
fn nobody_acts_as_another_user() {
    let access = cluster(&[("admin", "a"), ("shop", "secret")]);
    let first =
        |message: &[u8]| Login::with(Sasl::Scram(SHA_256), None).next(message, &access, NONCE);
    assert_eq!(reason(first(b"n,a=admin,n=shop,r=client")), Reason::ForAnother);
    let plain = |message: &[u8]| Login::Plain.next(message, &access, NONCE);
    assert_eq!(reason(plain(b"admin\0shop\0secret")), Reason::ForAnother);
}

#[test]
fn plain_takes_the_password_as_all_clients_send_it() {
    let access = cluster(&[("shop", "secret")]);
    let plain = |message: &[u8]| decision(Login::Plain.next(message, &access, NONCE));
    for message in [&b"\0shop\0secret"[..], b"shop\0shop\0secret"] {
        assert_eq!(plain(message).unwrap().identity.name(), Some("shop"));
    }
    assert_eq!(plain(b"\0shop\0Secret").unwrap_err().reason, Reason::WrongPassword);
    assert_eq!(plain(b"\0shop\0").unwrap_err().reason, Reason::WrongPassword);
    assert_eq!(plain(b"\0shopper\0secret").unwrap_err().reason, Reason::UnknownUser);
    for message in [&b""[..], b"shop\0secret", b"\0shop\0secret\0", b"\0\xff\0secret"] {
        assert!(matches!(plain(message).unwrap_err().reason, Reason::Malformed(_)), "{message:?}");
    }
}

/// Salt and iterations, as a client without a password sees them.
fn seen(access: &Access, mechanism: Mechanism, user: &str) -> (Vec<u8>, u32) {
    let first = format!("n,,n={user},r=client");
    let challenge =
        challenge(Login::with(Sasl::Scram(mechanism), None).next(first.as_bytes(), access, NONCE));
    let salt = from_text(attribute(&challenge, 's').unwrap()).unwrap();
    (salt, attribute(&challenge, 'i').unwrap().parse().unwrap())
}

#[test]
fn a_user_that_does_not_exist_looks_like_one_that_does() {
    let mut access = cluster(&[("shop", "secret"), ("zoo", "other")]);
    let long = Verifier::of_password(SHA_256, "other", vec![0xff; 20], 8192);
    access.users.insert("zoo".to_owned(), User { verifiers: vec![long] });
    for mechanism in Mechanism::ALL {
        let (salt, iterations) = seen(&access, mechanism, "nobody");
        assert_eq!(iterations, 4096);
        assert_eq!(salt.len(), "saltshop".len());
        assert!(salt.iter().all(u8::is_ascii_alphanumeric), "like that of its neighbour");
        assert_eq!(seen(&access, mechanism, "nobody").0, salt, "the same at each try");
        assert_ne!(seen(&access, mechanism, "noone").0, salt);
    }
    assert_ne!(
        seen(&access, SHA_256, "nobody").0,
        seen(&access, Mechanism::ScramSha512, "nobody").0
    );
    let (salt, iterations) = seen(&access, SHA_256, "zebra");
    assert_eq!((salt.len(), iterations), (20, 8192), "another neighbour, another look");
    let other_cluster = cluster(&[("shop", "another secret")]);
    assert_ne!(seen(&access, SHA_256, "nobody").0, seen(&other_cluster, SHA_256, "nobody").0);

    let refused = |name| Client::USUAL.log_in(&access, (name, "secret")).unwrap_err();
    assert_eq!(refused("nobody").reason, Reason::UnknownUser);
    assert_eq!(refused("zoo").reason, Reason::WrongPassword);
    assert_eq!(refused("nobody").for_client(), refused("zoo").for_client());
    let without = Client { mechanism: Mechanism::ScramSha512, ..Client::USUAL };
    assert_eq!(without.log_in(&access, ("zoo", "other")).unwrap_err().reason, Reason::UnknownUser);
}

#[test]
fn a_cluster_without_users_refuses_all() {
    let access = Access::default();
    let refused = Client::USUAL.log_in(&access, ("shop", "secret")).unwrap_err();
    assert_eq!(refused.reason, Reason::UnknownUser);
    let plain = Login::Plain.next(b"\0shop\0secret", &access, NONCE);
    assert_eq!(reason(plain), Reason::UnknownUser);
}

#[test]
fn passwords_and_keys_do_not_show_in_debug_texts() {
    let access = cluster(&[("shop", "secret")]);
    let shown = format!("{:?}", Login::Plain.next(b"\0shop\0secret", &access, NONCE));
    assert!(shown.contains("shop") && !shown.contains("secret") && !shown.contains("115, 101"));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn no_bytes_log_in_by_chance(
        first in prop_oneof![
            proptest::collection::vec(any::<u8>(), 0..64),
            "(n|y|p=x)?,(a=[a-z=,]{0,4})?,(n=)?[a-z=,]{0,6},?(r=)?[ -~]{0,8}".prop_map(String::into_bytes),
            "n,(a=s)?,\u{1}?(auth=)?(Bearer )?[a-z.]{0,6}\u{1}{0,2}".prop_map(String::into_bytes),
        ],
        second in prop_oneof![
            proptest::collection::vec(any::<u8>(), 0..64),
            "(c=biws)?,?(r=[a-zA-Z0-9]{0,24})?(,p=[a-zA-Z0-9+/]{0,44}=?)?".prop_map(String::into_bytes),
        ],
        sasl in proptest::sample::select(&Sasl::ALL[1..]),
    ) {
        let access = cluster(&[]);
        let mut login = Login::with(sasl, None);
        for message in [first, second] {
            match login.next(&message, &access, NONCE) {
                Step::Challenge(_) => {}
                Step::End(end) => prop_assert!(decision(Step::End(end)).is_err()),
            }
        }
    }

    /// One changed byte in the proof, the nonce or the header is enough.
    #[test]
    fn a_changed_second_message_is_refused(at in any::<proptest::sample::Index>(), to in any::<u8>()) {
        let mut access = Access::default();
        let verifiers = vec![Verifier::of_password(SHA_256, "secret", b"salt".to_vec(), 1)];
        access.users.insert("shop".to_owned(), User { verifiers });
        let mut login = Login::with(Sasl::Scram(SHA_256), None);
        let first = "n=shop,r=client";
        let step = login.next(format!("n,,{first}").as_bytes(), &access, NONCE);
        let (proof, _) = Client::USUAL.proof(first, &challenge(step), "secret");
        let mut changed = proof.clone().into_bytes();
        let at = at.index(changed.len());
        changed[at] = to;
        let accepted = decision(login.next(&changed, &access, NONCE)).is_ok();
        prop_assert_eq!(accepted, changed == proof.as_bytes());
    }
}
