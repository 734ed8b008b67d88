//! Configures `object_store` from a URL and environment variables.

use std::{
    error::Error,
    str::FromStr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use object_store::{
    ClientConfigKey, ClientOptions, ObjectStore, RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum},
    azure::{AzureCredentialProvider, MicrosoftAzureBuilder},
    client::{HttpClient, HttpConnector},
    gcp::GoogleCloudStorageBuilder,
    local::LocalFileSystem,
    prefix::PrefixStore,
};
use reqwest::{NoProxy, Proxy};
use rustls::{
    ClientConfig, RootCertStore,
    crypto::ring,
    pki_types::{CertificateDer, pem::PemObject as _},
};
use tidemark_protocol::quantity::parse_duration_ms;

use super::{
    checksum,
    location::{BucketUrl, Place},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// For a response to begin, which includes the upload, and then between two of its parts.
const READ_TIMEOUT: Duration = Duration::from_mins(1);
/// Few, so that an outage is reported soon. Brokers keep trying.
const RETRIES: usize = 3;
const CHECKSUM_VARIABLE: &str = "AWS_CHECKSUM_ALGORITHM";

type Failed = Box<dyn Error + Send + Sync>;

pub(super) fn open(
    url: &BucketUrl,
    variables: &[(String, String)],
) -> Result<Arc<dyn ObjectStore>, Failed> {
    let retry =
        RetryConfig { max_retries: RETRIES, retry_timeout: READ_TIMEOUT, ..Default::default() };
    let options =
        ClientOptions::new().with_connect_timeout(CONNECT_TIMEOUT).with_timeout_disabled();
    let connector = Connector::default();
    let store: Arc<dyn ObjectStore> = match &url.place {
        Place::Directory(path) => {
            if !path.is_dir() {
                return Err("the directory does not exist; create it, or mount its disk".into());
            }
            let store = LocalFileSystem::new_with_prefix(path)?;
            return Ok(Arc::new(store.with_fsync(true).with_automatic_cleanup(true)));
        }
        Place::S3 => {
            let builder = s3(variables, options).with_bucket_name(&url.bucket).with_retry(retry);
            Arc::new(builder.with_http_connector(connector).build()?)
        }
        Place::Google => {
            let set = |it: GoogleCloudStorageBuilder, (key, value)| it.with_config(key, value);
            let builder = GoogleCloudStorageBuilder::new().with_client_options(options);
            let builder = settings(variables, "GOOGLE_").fold(builder, set);
            let builder = builder.with_bucket_name(&url.bucket).with_retry(retry);
            Arc::new(builder.with_http_connector(connector).build()?)
        }
        Place::Azure => {
            let set = |it: MicrosoftAzureBuilder, (key, value)| it.with_config(key, value);
            let all = settings(variables, "AZURE_").chain(settings(variables, "IDENTITY_ENDPOINT"));
            let builder = all.fold(MicrosoftAzureBuilder::new().with_client_options(options), set);
            let builder = builder.with_container_name(&url.bucket).with_retry(retry);
            let credentials = Arc::clone(&connector.azure);
            let store = builder.with_http_connector(connector).build()?;
            credentials.get_or_init(|| Arc::clone(store.credentials()));
            Arc::new(store)
        }
    };
    Ok(Arc::new(PrefixStore::new(store, url.prefix.as_str())))
}

fn s3(variables: &[(String, String)], options: ClientOptions) -> AmazonS3Builder {
    let mut builder = AmazonS3Builder::new().with_client_options(options);
    let is_off = |(name, value): &(String, String)| {
        name == CHECKSUM_VARIABLE && value.eq_ignore_ascii_case("none")
    };
    let (off, others): (Vec<_>, Vec<_>) = variables.iter().cloned().partition(is_off);
    if off.is_empty() {
        builder = builder.with_checksum_algorithm(Checksum::CRC64NVME);
    }
    builder =
        settings(&others, "AWS_").fold(builder, |it, (key, value)| it.with_config(key, value));
    // TLS and the checksum protect the payload, and hashing it would take more CPU than sending it.
    let allows_http = AmazonS3ConfigKey::Client(ClientConfigKey::AllowHttp);
    let is_tls = !is_true(builder.get_config_value(&allows_http));
    if is_tls { builder.with_unsigned_payload(true) } else { builder }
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
#[derive(Debug, Default)]
struct Connector {
    azure: Arc<OnceLock<AzureCredentialProvider>>,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let failed = |source| object_store::Error::Generic { store: "HTTP", source };
        let (inner, azure) = (client(options).map_err(failed)?, Arc::clone(&self.azure));
        Ok(HttpClient::new(checksum::Client { inner, azure }))
    }
}

fn client(options: &ClientOptions) -> Result<reqwest::Client, Failed> {
    let text = |key| options.get_config_value(&key);
    let duration = |key: ClientConfigKey| {
        let parse = |it: String| {
            let ms = parse_duration_ms(&it.replace(' ', ""));
            ms.map(Duration::from_millis).map_err(|cure| format!("{}: {cure}", key.as_ref()))
        };
        text(key).map(parse).transpose()
    };
    let agent = format!("tidemark/{}", tidemark_protocol::release::VERSION);
    let timeout = duration(ClientConfigKey::Timeout)?;
    let read_timeout = duration(ClientConfigKey::ReadTimeout)?.or(timeout);
    let mut builder = reqwest::Client::builder()
        .tls_backend_preconfigured(tls(text(ClientConfigKey::ProxyCaCertificate))?)
        .https_only(!is_true(text(ClientConfigKey::AllowHttp)))
        .user_agent(text(ClientConfigKey::UserAgent).as_deref().unwrap_or(&agent))
        .http1_only()
        .connect_timeout(duration(ClientConfigKey::ConnectTimeout)?.unwrap_or(CONNECT_TIMEOUT))
        .read_timeout(read_timeout.unwrap_or(READ_TIMEOUT));
    if let Some(timeout) = timeout {
        builder = builder.timeout(timeout);
    }
    if let Some(timeout) = duration(ClientConfigKey::PoolIdleTimeout)? {
        builder = builder.pool_idle_timeout(timeout);
    }
    if let Some(count) = text(ClientConfigKey::PoolMaxIdlePerHost) {
        builder = builder.pool_max_idle_per_host(count.parse()?);
    }
    if let Some(url) = text(ClientConfigKey::ProxyUrl) {
        // The library's error would repeat the URL, which may have a password.
        let proxy = Proxy::all(url).map_err(|_| "proxy_url must be like http://proxy:3128")?;
        let excluded = text(ClientConfigKey::ProxyExcludes);
        builder = builder.proxy(proxy.no_proxy(excluded.and_then(|it| NoProxy::from_string(&it))));
    }
    Ok(builder.build()?)
}

#[expect(deprecated, reason = "the provider that all of Tidemark uses")]
fn tls(proxy_ca: Option<String>) -> Result<ClientConfig, Failed> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    for certificate in CertificateDer::pem_slice_iter(proxy_ca.unwrap_or_default().as_bytes()) {
        roots.add(certificate?)?;
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions()?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}
