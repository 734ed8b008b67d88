//! Translates HTTP's `Authorization` header into a message of SASL.

use tidemark_protocol::scram::from_text;

use super::Sasl;

/// `Basic` is PLAIN, and `Bearer` is OAUTHBEARER. What cannot be read is an empty message, which is refused.
pub fn of_authorization(header: &[u8]) -> (Sasl, Vec<u8>) {
    let (scheme, rest) =
        std::str::from_utf8(header).ok().and_then(|it| it.split_once(' ')).unwrap_or_default();
    if scheme.eq_ignore_ascii_case("bearer") {
        return (Sasl::Token, format!("n,,\u{1}auth=Bearer {rest}\u{1}\u{1}").into_bytes());
    }
    let login = scheme
        .eq_ignore_ascii_case("basic")
        .then(|| from_text(rest.trim()))
        .flatten()
        .unwrap_or_default();
    let colon = login.iter().position(|byte| *byte == b':');
    (
        Sasl::Plain,
        colon.map_or_default(|at| [&b"\0"[..], &login[..at], b"\0", &login[at + 1..]].concat()),
    )
}
