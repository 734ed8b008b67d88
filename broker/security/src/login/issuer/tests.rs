//! Tests of token validation.

use std::path::Path;

use base64::prelude::BASE64_STANDARD;
use serde_json::json;

use super::{
    testing::{Signer, TERMS, claims, now},
    *,
};

/// Issuers from a configuration and the key files that it names.
struct Configured(Issuers);

impl Configured {
    fn new(terms: &[u8], files: &[(&str, &[Value])]) -> Result<Self, String> {
        let read = |path: &Path| {
            let file = files.iter().find(|(name, _)| Path::new(name) == path);
            let (_, keys) = file.ok_or_else(|| format!("{} is missing", path.display()))?;
            Ok((json!({ "keys": keys }).to_string().into_bytes(), SystemTime::UNIX_EPOCH))
        };
        Issuers::new(IssuerConfig::parse_all(terms, read)?, &Issuers::default()).map(Self)
    }

    fn check(&self, token: &str) -> Result<Holder, &'static str> {
        self.0.check(&Token::parse(token)?)
    }
}

fn issuer(keys: &[Value]) -> Configured {
    Configured::new(TERMS, &[("token-keys.json", keys)]).unwrap()
}

#[test]
fn a_token_counts_if_the_issuer_has_signed_it_for_this_cluster() {
    let (signer, other) = (Signer::generate(), Signer::generate());
    let issuer = issuer(&[json!({ "kty": "new" }), other.public("2"), signer.public("1")]);
    let header = json!({ "alg": "ES256", "kid": "1" });
    let holder = issuer.check(&signer.sign(&header, &claims())).unwrap();
    assert_eq!(holder.user, "shop");
    let lifetime_ms = holder.until_ms - now() * 1000;
    assert!((355_000..=360_000).contains(&lifetime_ms), "{lifetime_ms}");
    let nameless = signer.sign(&json!({ "alg": "ES256" }), &claims());
    assert!(issuer.check(&nameless).is_ok(), "its key is found without a name");

    let with = |name: &str, value: Value| {
        let mut claims = claims();
        claims[name] = value;
        issuer.check(&signer.sign(&header, &claims)).unwrap_err()
    };
    assert_eq!(with("exp", json!(now() - 61)), "it has expired");
    let no_end = "it lacks an issuer, audience or expiry claim";
    assert_eq!(with("exp", json!("4102444800")), no_end);
    assert!(with("aud", Value::Null).starts_with("it has no audience"));
    assert_eq!(with("iss", Value::Null), no_end);
    assert_eq!(with("aud", json!("other")), "it is for another audience");
    assert_eq!(with("iss", json!("https://login.example.org")), "it is from another issuer");
    assert_eq!(with("nbf", json!(now() + 120)), "it is not valid yet; check for clock skew");
    assert_eq!(with("sub", json!(7)), "it lacks the claim that holds the user name");
    assert_eq!(with("sub", json!("a\nb")), "its user name is not a valid ACL principal");

    let forged = "its signature does not match the issuer's key";
    assert_eq!(issuer.check(&other.sign(&header, &claims())).unwrap_err(), forged);
    let unknown = other.sign(&json!({ "alg": "ES256", "kid": "3" }), &claims());
    assert!(issuer.check(&unknown).unwrap_err().contains("not among the issuer's keys"));
    let unsigned = signer.sign(&json!({ "alg": "none", "kid": "1" }), &claims());
    assert_eq!(issuer.check(&unsigned).unwrap_err(), "it is not a signed JSON Web Token");
    for nothing in ["", "a.b.c", "....", "\u{0}"] {
        assert_eq!(issuer.check(nothing).unwrap_err(), "it is not a signed JSON Web Token");
    }
}

/// A public key is no secret: with HMAC each client could sign with it.
#[test]
fn the_algorithm_is_that_of_the_key() {
    let signer = Signer::generate();
    let header = json!({ "alg": "HS256", "kid": "1" });
    let refused = issuer(&[signer.public("1")]).check(&signer.sign(&header, &claims()));
    assert_eq!(refused.unwrap_err(), "its algorithm does not match the issuer's key");
    let shared = [json!({ "kty": "oct", "kid": "1", "k": "c2VjcmV0" })];
    let error = Configured::new(TERMS, &[("token-keys.json", &shared)]).err().unwrap();
    assert!(error.contains("no key can verify a signature (kid \"1\": a shared secret"), "{error}");
    let es512 = signer.sign(&json!({ "alg": "ES512", "kid": "1" }), &claims());
    let refused = issuer(&[signer.public("1")]).check(&es512).unwrap_err();
    assert!(refused.starts_with("its algorithm is not supported"), "{refused}");
}

/// The example of RFC 7515, appendix A.2.
#[test]
fn signatures_of_rsa_are_checked() {
    let key = json!({ "kty": "RSA", "e": "AQAB", "n": "ofgWCuLjybRlzo0tZWJjNiuSfb4p4fAkd_wWJcyQoTbji9k0l8W26mPddx\
        HmfHQp-Vaw-4qPCJrcS2mJPMEzP1Pt0Bm4d4QlL-yRT-SFd2lZS-pCgNMsD1W_YpRPEwOWvG6b32690r2jZ47soMZo9wGzjb_7OMg0LOL-bSf63kpaSHSXndS5z5\
        rexMdbBYUsLA9e-KXBdQOS-UTo7WTBEMa2R2CapHg665xsmtdVMTBQY4uDZlxvb3qCo5ZwKh9kG4LT6_I5IhlJH7aGhyxXFvUK-DWNmoudF8NAco9_h9iaGNj8q2\
        ethFkMLs91kzk2PAcDTW9gb54h4FRWyuXpoQ" });
    let token = "eyJhbGciOiJSUzI1NiJ9.eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ.\
        cC4hiUPoj9Eetdgtv3hF80EGrhuB__dzERat0XF9g2VtQgr9PJbu3XOiZj5RZmh7AAuHIm4Bh-0Qc_lF5YKt_O8W2Fp5jujGbds9uJdbF9CUAr7t1dnZcAcQjbKB\
        YNX4BAynRFdiuB--f_nZLgrnbyTyWzO75vRK5h6xBArLIARNPvkSjtQBMHlb1L07Qe7K0GarZRmB_eSN9383LcOLn6_dO--xi12jzDwusC-eOkHWEsqtFZESc6Bf\
        I7noOPqvhJ1phCnvWh6IeYI2w9QOYEUipUTI8np6LbgGY9Fs98rqVt5AXLIhWkWywlVmtVrBp0igcN_IoypGlUPQGe77Rw";
    let modulus = BASE64_URL_SAFE_NO_PAD.decode(key["n"].as_str().unwrap()).unwrap();
    // As Java's `BigInteger::toByteArray` and a careless encoder write it.
    let signed = BASE64_STANDARD.encode([&[0], &modulus[..]].concat());
    for key in [key, json!({ "kty": "RSA", "e": "AAEAAQ==", "n": signed })] {
        let issuer =
            Configured::new(b"issuer = 'joe'\naudience = 'a'", &[("token-keys.json", &[key])]);
        let issuer = issuer.unwrap();
        assert_eq!(issuer.check(token).unwrap_err(), "it has expired", "the signature is valid");
        let changed = token.replacen("cC4h", "cC4i", 1);
        assert_eq!(
            issuer.check(&changed).unwrap_err(),
            "its signature does not match the issuer's key"
        );
    }
}

#[test]
fn coordinates_may_have_too_many_or_too_few_leading_zeros() {
    let coordinate =
        |key: &Value, name| BASE64_URL_SAFE_NO_PAD.decode(key[name].as_str().unwrap()).unwrap();
    // One key in 256 has such a coordinate.
    let signer = std::iter::repeat_with(Signer::generate)
        .find(|it| coordinate(&it.public("1"), "x")[0] == 0);
    let signer = signer.unwrap();
    let mut key = signer.public("1");
    key["x"] = BASE64_STANDARD.encode(&coordinate(&key, "x")[1..]).into();
    key["y"] = BASE64_STANDARD.encode([vec![0], coordinate(&key, "y")].concat()).into();
    assert!(issuer(&[key]).check(&signer.sign(&json!({ "alg": "ES256" }), &claims())).is_ok());
}

#[test]
fn skipped_keys_are_named_with_the_reason() {
    let keys = json!({ "keys": [
        Signer::generate().public("good"),
        { "kid": "p521", "kty": "EC", "crv": "P-521" },
        { "kid": "short", "kty": "RSA", "n": "AQAB", "e": "AQAB" },
        { "kid": "enc", "kty": "RSA", "use": "enc" },
        7,
    ] });
    assert_eq!(
        KeySet::parse(keys.to_string().as_bytes()).unwrap().summary(),
        "usable keys: [\"good\"]; skipped: kid \"p521\": the curve \"P-521\" is not supported, only P-256, P-384 and \
         Ed25519; kid \"short\": it has 24 bits; RSA needs 2048 to 8192; kid \"enc\": it is for encryption; kid \
         missing: the key type missing is not supported"
    );
}

const TWO_ISSUERS: &[u8] = b"
    [[issuers]]
    issuer = 'keycloak'
    audience = ['tidemark', 'account']
    user_claim = 'azp'
    keys_file = 'keycloak.json'
    [[issuers]]
    issuer = 'cognito'
    audience = 'app'
    audience_claim = 'client_id'
    user_prefix = 'aws:'
    keys_file = 'cognito.json'";

#[test]
fn each_issuer_has_its_own_keys_and_claims() {
    let (keycloak, cognito) = (Signer::generate(), Signer::generate());
    let files: [(_, &[_]); 2] =
        [("keycloak.json", &[keycloak.public("1")]), ("cognito.json", &[cognito.public("1")])];
    let issuers = Configured::new(TWO_ISSUERS, &files).unwrap();
    let user = |signer: &Signer, mut claims: Value| {
        claims["exp"] = (now() + 300).into();
        let token = signer.sign(&json!({ "alg": "ES256", "kid": "1" }), &claims);
        issuers.check(&token).map(|holder| holder.user)
    };
    let of_keycloak = json!({ "iss": "keycloak", "aud": "account", "azp": "shop", "sub": "1" });
    assert_eq!(user(&keycloak, of_keycloak.clone()).unwrap(), "shop");
    assert_eq!(
        user(&cognito, of_keycloak).unwrap_err(),
        "its signature does not match the issuer's key"
    );
    let of_cognito =
        |client| json!({ "iss": "cognito", "client_id": client, "aud": "app", "sub": "shop" });
    assert_eq!(user(&cognito, of_cognito("app")).unwrap(), "aws:shop");
    assert_eq!(user(&cognito, of_cognito("account")).unwrap_err(), "it is for another audience");
    let without_aud = json!({ "iss": "cognito", "client_id": "app", "sub": "shop" });
    assert_eq!(user(&cognito, without_aud).unwrap(), "aws:shop");
}

#[test]
fn mistakes_in_the_configuration_are_explained() {
    let keys = [Signer::generate().public("1")];
    let one = "issuer = 'a'\naudience = 'b'\n";
    let listed = format!("[[issuers]]\n{one}keys_file = 'keys'\n");
    for (text, expected) in [
        (
            one.to_owned(),
            "token-keys.json is missing; put the issuer's public keys there, or set `keys_url`",
        ),
        ("issuer = 'a'".to_owned(), "missing field `audience`"),
        ("issuer = 'a'\naudience = []".to_owned(), "at least one value"),
        ("issuer = 'a'\naudience = 1".to_owned(), "a string or a list of strings"),
        (format!("{one}key_url = ''"), "unknown field `key_url`"),
        (format!("{one}{listed}"), "unknown field"),
        (format!("{listed}keys_url = 'https://a.example'"), "not both"),
        (format!("{one}keys_url = 'https://a.example'\nkeys_url_ca = 'keys'"), "no certificate"),
        (format!("{listed}{listed}"), "listed twice"),
        (
            format!("{listed}[[issuers]]\nissuer = 'c'\naudience = 'b'"),
            "needs `keys_url` or `keys_file`",
        ),
    ] {
        let error = Configured::new(text.as_bytes(), &[("keys", &keys)]).err().unwrap();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn the_log_gets_bounded_claims_on_one_line() {
    let claims = json!({ "iss": "a\nb", "aud": ["x".repeat(1000)] });
    let token =
        Token::parse(&Signer::generate().sign(&json!({ "alg": "ES256" }), &claims)).unwrap();
    let audience = "x".repeat(EXCERPT_CHARS_MAX - 2);
    let expected = format!(r#"iss "a\nb", aud ["{audience}…, kid missing, alg "ES256""#);
    assert_eq!(Issuers::default().describe(&token), expected);
}
