//! An HTTP service that belongs to a source: its token endpoint or its schema registry.

use std::{fmt, sync::Arc};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use percent_encoding::percent_decode_str;
use rustls::ClientConfig;
use url::Url;

use crate::{Tls, hosts::is_loopback};

const URLS_MAX: usize = 16;

#[derive(Clone)]
pub struct Endpoint {
    /// At least one, without credentials.
    pub urls: Vec<Url>,
    /// The value of the header `Authorization`.
    pub authorization: Option<String>,
    /// Present if a URL begins with `https`.
    pub tls: Option<Arc<ClientConfig>>,
    checks: Option<Tls>,
    /// What it is, for messages.
    role: &'static str,
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("Endpoint").field(&self.role).finish()
    }
}

impl Endpoint {
    /// `key` is the setting that has the URLs. Credentials in a URL become the authorization.
    pub(crate) fn new<'a>(
        role: &'static str,
        key: &str,
        texts: impl IntoIterator<Item = &'a str>,
        tls: impl FnOnce() -> Result<Tls, String>,
    ) -> Result<Self, String> {
        let invalid = || format!("`{key}` must be a URL that begins with https:// or http://");
        let (mut urls, mut authorization) = (Vec::new(), None);
        for text in texts.into_iter().take(URLS_MAX) {
            let url = Url::parse(text).ok().filter(|it| ["http", "https"].contains(&it.scheme()));
            let mut url = url.ok_or_else(invalid)?;
            if let Some(password) = url.password() {
                let decode = |text| percent_decode_str(text).decode_utf8_lossy();
                authorization = Some(basic(&decode(url.username()), &decode(password)));
            }
            url.set_password(None).and(url.set_username("")).map_err(|()| invalid())?;
            urls.push(url);
        }
        if urls.is_empty() {
            return Err(invalid());
        }
        let checks = urls.iter().any(|url| url.scheme() == "https").then(tls).transpose()?;
        let tls = checks.as_ref().map(|it| Arc::clone(&it.config));
        Ok(Self { urls, authorization, tls, checks, role })
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = self.checks.as_ref().map_or_default(Tls::warnings);
        let is_exposed =
            |url: &Url| url.scheme() == "http" && !url.host_str().is_some_and(is_loopback);
        if self.urls.iter().any(is_exposed) {
            let (role, has_secret) = (self.role, self.authorization.is_some());
            let exposed =
                if has_secret { "its credentials and responses" } else { "its responses" };
            warnings.push(format!(
                "{role} is used without TLS, so {exposed} cross the network unencrypted; use \
                 https:// if it can"
            ));
        }
        warnings
    }
}

pub(crate) fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{password}")))
}

pub(crate) fn bearer(key: &str, token: &str) -> Result<String, String> {
    let invalid = || format!("`{key}` must be one token, without spaces");
    is_token(token).then(|| format!("Bearer {token}")).ok_or_else(invalid)
}

pub(crate) fn is_token(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic())
}
