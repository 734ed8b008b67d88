//! Adds a checksum to uploads to Google Cloud Storage and Azure, which reject an object that does not
//! match it. `object_store` does that only for S3.

use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use md5::{Digest as _, Md5};
use object_store::{
    azure::{AzureAuthorizer, AzureCredentialProvider},
    client::{HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService},
};
use reqwest::header::{AUTHORIZATION, DATE, HeaderName, HeaderValue};
use tidemark_protocol::{batch::crc32c, scram::to_text};

use super::{listing, location::Place};

#[derive(Clone, Copy, Debug)]
pub(super) enum Header {
    Google,
    Azure,
}

/// The header of one upload. It travels in the request's extensions, as an `Option`.
#[derive(Clone, Debug)]
pub(super) struct Checksum(HeaderName, HeaderValue);

impl Header {
    pub(super) fn of(place: &Place) -> Option<Self> {
        match place {
            Place::Google => Some(Self::Google),
            Place::Azure => Some(Self::Azure),
            Place::S3 | Place::Directory(_) => None,
        }
    }

    pub(super) fn value_of(self, content: &[u8]) -> Checksum {
        let (name, value) = match self {
            Self::Google => {
                ("x-goog-hash", format!("crc32c={}", to_text(&crc32c(content).to_be_bytes())))
            }
            // Azure also has a CRC, but Azurite refuses uploads with it.
            Self::Azure => ("content-md5", to_text(&Md5::digest(content))),
        };
        Checksum(HeaderName::from_static(name), value.parse().expect("Base64 fits a header"))
    }
}

/// An HTTP client that turns a [`Checksum`] into its header, and checks the responses to listings.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) inner: reqwest::Client,
    /// Set once the store is built, if it is Azure.
    pub(super) azure: Arc<OnceLock<AzureCredentialProvider>>,
}

impl Client {
    /// A signature with an account key covers that header.
    async fn sign_again(&self, request: &mut HttpRequest) -> object_store::Result<()> {
        let signature = request.headers().get(AUTHORIZATION).and_then(|it| it.to_str().ok());
        let account = signature.and_then(|it| it.strip_prefix("SharedKey ")?.split_once(':'));
        let (Some((account, _)), Some(provider)) = (account, self.azure.get()) else {
            return Ok(());
        };
        let (account, credential) = (account.to_owned(), provider.get_credential().await?);
        for name in [AUTHORIZATION, DATE, HeaderName::from_static("x-ms-version")] {
            request.headers_mut().remove(name);
        }
        AzureAuthorizer::new(&credential, &account).try_authorize(request)
    }
}

impl HttpService for Client {
    fn call<'client, 'call>(
        &'client self,
        mut request: HttpRequest,
    ) -> BoxFuture<'call, Result<HttpResponse, HttpError>>
    where
        'client: 'call,
        Self: 'call,
    {
        Box::pin(async move {
            if let Some(Some(Checksum(name, value))) = request.extensions_mut().remove() {
                request.headers_mut().insert(name, value);
                let signed = self.sign_again(&mut request).await;
                signed.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
            }
            let is_listing = listing::is_listing(&request);
            let response = HttpService::call(&self.inner, request).await?;
            if is_listing { listing::check_response(response).await } else { Ok(response) }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_values_are_those_of_the_stores() {
        // Its CRC-32C is e3069283, and its MD5 is 25f9e794323b453885f5181f1b624d0b.
        assert_eq!(Header::Google.value_of(b"123456789").1, "crc32c=4waSgw==");
        assert_eq!(Header::Azure.value_of(b"123456789").1, "JfnnlDI7RTiF9RgfG2JNCw==");
    }
}
