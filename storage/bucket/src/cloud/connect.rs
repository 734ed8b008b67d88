//! Configures `object_store` from a URL and environment variables.

use std::{error::Error, str::FromStr, sync::Arc, time::Duration};

use object_store::{
    ClientConfigKey, ClientOptions, ObjectStore, RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey},
    azure::MicrosoftAzureBuilder,
    client::{HttpClient, HttpConnector},
    gcp::GoogleCloudStorageBuilder,
    local::LocalFileSystem,
    prefix::PrefixStore,
};
use rustls::{ClientConfig, RootCertStore, crypto::ring};

use super::location::{BucketUrl, Place};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// For a whole request. A data object then needs about 1 Mbit/s.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(1);
/// Few, so that an outage is reported soon. Brokers keep trying.
const RETRIES: usize = 3;

type Opened = Result<Arc<dyn ObjectStore>, Box<dyn Error + Send + Sync>>;

pub(super) fn open(url: &BucketUrl, variables: &[(String, String)]) -> Opened {
    let retry =
        RetryConfig { max_retries: RETRIES, retry_timeout: REQUEST_TIMEOUT, ..Default::default() };
    let store: Arc<dyn ObjectStore> = match &url.place {
        Place::Directory(path) => {
            if !path.is_dir() {
                return Err("the directory does not exist; create it, or mount its disk".into());
            }
            let store = LocalFileSystem::new_with_prefix(path)?;
            return Ok(Arc::new(store.with_fsync(true).with_automatic_cleanup(true)));
        }
        Place::S3 => {
            let set = |builder: AmazonS3Builder, (key, value)| builder.with_config(key, value);
            let builder = settings(variables, "AWS_").fold(AmazonS3Builder::new(), set);
            // TLS protects the payload, and hashing it would take more CPU than sending it.
            let allows_http = AmazonS3ConfigKey::Client(ClientConfigKey::AllowHttp);
            let is_tls = !is_true(builder.get_config_value(&allows_http));
            let builder = if is_tls { builder.with_unsigned_payload(true) } else { builder };
            let builder = builder.with_bucket_name(&url.bucket).with_retry(retry);
            Arc::new(builder.with_http_connector(Connector::new()?).build()?)
        }
        Place::Google => {
            let set = |it: GoogleCloudStorageBuilder, (key, value)| it.with_config(key, value);
            let builder =
                settings(variables, "GOOGLE_").fold(GoogleCloudStorageBuilder::new(), set);
            let builder = builder.with_bucket_name(&url.bucket).with_retry(retry);
            Arc::new(builder.with_http_connector(Connector::new()?).build()?)
        }
        Place::Azure => {
            let set = |it: MicrosoftAzureBuilder, (key, value)| it.with_config(key, value);
            let all = settings(variables, "AZURE_").chain(settings(variables, "IDENTITY_ENDPOINT"));
            let builder = all.fold(MicrosoftAzureBuilder::new(), set);
            let builder = builder.with_container_name(&url.bucket).with_retry(retry);
            Arc::new(builder.with_http_connector(Connector::new()?).build()?)
        }
    };
    Ok(Arc::new(PrefixStore::new(store, url.prefix.as_str())))
}

/// The variables with this prefix that are settings of a store.
fn settings<'a, K: FromStr>(
    variables: &'a [(String, String)],
    prefix: &'a str,
) -> impl Iterator<Item = (K, &'a String)> {
    let own = variables.iter().filter(move |(name, _)| name.starts_with(prefix));
    own.filter_map(|(name, value)| Some((name.to_ascii_lowercase().parse().ok()?, value)))
}

fn is_true(value: Option<String>) -> bool {
    value.is_some_and(|it| ["1", "true", "on", "yes", "y"].contains(&&*it.to_ascii_lowercase()))
}

/// The crate's own connector needs a process-wide TLS provider.
#[derive(Debug)]
struct Connector(ClientConfig);

impl Connector {
    #[expect(deprecated, reason = "the provider that all of Tidemark uses")]
    fn new() -> Result<Self, rustls::Error> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
        let builder = builder.with_safe_default_protocol_versions()?;
        Ok(Self(builder.with_root_certificates(roots).with_no_client_auth()))
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = reqwest::Client::builder()
            .tls_backend_preconfigured(self.0.clone())
            .https_only(!is_true(options.get_config_value(&ClientConfigKey::AllowHttp)))
            .user_agent(concat!("tidemark/", env!("CARGO_PKG_VERSION")))
            .http1_only()
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(REQUEST_TIMEOUT)
            .build();
        let failed =
            |error| object_store::Error::Generic { store: "HTTP", source: Box::new(error) };
        client.map(HttpClient::new).map_err(failed)
    }
}
