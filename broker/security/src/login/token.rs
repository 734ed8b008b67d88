//! OAUTHBEARER (RFC 7628): the client sends a token, which an issuer has signed.

use std::{fmt, sync::Arc};

use super::{
    Accepted, End, Reason, Refused, Step,
    issuer::{Issuers, MissingKey, Token},
    malformed, refuse,
};
use crate::access::Identity;

/// Between the parts of the message.
const SEPARATOR: char = '\u{1}';

/// A token whose key is not known yet. It keeps only the text, since parsed JSON can be many times larger.
pub struct PendingToken {
    issuers: Arc<Issuers>,
    missing: MissingKey,
    text: String,
    acts_as: String,
}

/// Tokens do not belong into logs.
impl fmt::Debug for PendingToken {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("PendingToken").finish_non_exhaustive()
    }
}

/// Reads the only message: `n,a=USER,`, then `auth=Bearer TOKEN` and perhaps others, each between separators.
pub(super) fn read(message: &[u8], issuers: Option<Arc<Issuers>>) -> Step {
    let Ok(message) = std::str::from_utf8(message) else {
        return malformed("the OAUTHBEARER message must be UTF-8");
    };
    let mut parts = message.split(SEPARATOR);
    let acts_as = parts.next().and_then(|header| header.split(',').nth(1));
    let scheme_and_token = parts.find_map(|part| part.strip_prefix("auth="));
    let token = scheme_and_token.and_then(|value| value.split_once(' '));
    let (Some(acts_as), Some((scheme, token))) = (acts_as, token) else {
        return malformed("the OAUTHBEARER message must contain a header and `auth=Bearer TOKEN`");
    };
    if !scheme.eq_ignore_ascii_case("bearer") {
        return malformed("the token is not a bearer token");
    }
    // The files may have gone since the client has chosen this mechanism.
    let Some(issuers) = issuers else {
        return refuse(None, Reason::Token { why: "no token issuer is configured", claims: None });
    };
    let (text, acts_as) = (token.trim(), acts_as.strip_prefix("a=").unwrap_or(acts_as));
    let token = Token::parse(text);
    Step::End(match token.as_ref().ok().and_then(|token| issuers.missing_key(token)) {
        Some(missing) => {
            let (text, acts_as) = (text.to_owned(), acts_as.to_owned());
            End::AwaitKey(PendingToken { issuers, missing, text, acts_as })
        }
        None => End::Decided(decide(&issuers, token, acts_as)),
    })
}

impl PendingToken {
    /// Waits a few seconds at most for the key to be fetched.
    pub(super) async fn wait_for_key(&self) {
        self.missing.wait().await;
    }

    pub fn decide(&self) -> Result<Accepted, Refused> {
        decide(&self.issuers, Token::parse(&self.text), &self.acts_as)
    }
}

/// `acts_as` is the authorization identity, which is empty if the client gave none.
fn decide(
    issuers: &Issuers,
    token: Result<Token, &'static str>,
    acts_as: &str,
) -> Result<Accepted, Refused> {
    let refused = |why, claims| Refused { user: None, reason: Reason::Token { why, claims } };
    let token = token.map_err(|why| refused(why, None))?;
    let holder =
        issuers.check(&token).map_err(|why| refused(why, Some(issuers.describe(&token))))?;
    if !acts_as.is_empty() && acts_as != holder.user {
        return Err(Refused { user: Some(holder.user), reason: Reason::ForAnother });
    }
    Ok(Accepted {
        identity: Identity::External(holder.user.into()),
        last: Vec::new(),
        until_ms: Some(holder.until_ms),
    })
}
