//! Settings from the environment and the AWS configuration files: credentials, the default endpoint and proxies.

use aws_config::profile::ProfileFileCredentialsProvider;
use aws_config::provider_config::ProviderConfig;
use aws_config::{BehaviorVersion, ConfigLoader};
use aws_credential_types::provider::error::CredentialsError;
use aws_credential_types::provider::{self, future};
use aws_sdk_s3::config::{ProvideCredentials, Region, RuntimeComponents, SharedHttpClient};
use aws_smithy_http_client::proxy::ProxyConfig;
use aws_smithy_http_client::tls::Provider;
use aws_smithy_http_client::tls::rustls_provider::CryptoMode;
use aws_smithy_http_client::{Builder, Connector};
use aws_smithy_runtime_api::client::http::{
    HttpClient, HttpConnector, HttpConnectorFuture, HttpConnectorSettings, SharedHttpConnector,
};
use aws_smithy_runtime_api::client::orchestrator::HttpRequest;
use aws_types::service_config::ServiceConfigKey;

use crate::location::is_endpoint;
use crate::{Class, Error, Location, Result};

const TLS: Provider = Provider::Rustls(CryptoMode::AwsLc);

/// An HTTP client that uses no proxy.
pub(super) fn direct_client() -> SharedHttpClient {
    Builder::new().tls_provider(TLS).build_https()
}

/// An HTTP client that follows `HTTP_PROXY`, `HTTPS_PROXY`, `ALL_PROXY` and `NO_PROXY`.
pub(super) fn proxied_client() -> SharedHttpClient {
    Builder::new().build_with_connector_fn(|settings, components| {
        let mut connector = Connector::builder().proxy_config(ProxyConfig::from_env());
        connector.set_connector_settings(settings.cloned());
        connector.set_sleep_impl(components.and_then(RuntimeComponents::sleep_impl));
        connector.tls_provider(TLS).build()
    })
}

/// Sends HTTPS (STS, SSO) through the proxy and plain HTTP directly. Instance and container roles are served over plain
/// HTTP on link-local addresses: a proxy would fail there, or answer with the role of its own machine.
#[derive(Debug)]
struct ByScheme<T> {
    http: T,
    https: T,
}

impl HttpClient for ByScheme<SharedHttpClient> {
    fn http_connector(&self, settings: &HttpConnectorSettings, components: &RuntimeComponents) -> SharedHttpConnector {
        let http = self.http.http_connector(settings, components);
        SharedHttpConnector::new(ByScheme { http, https: self.https.http_connector(settings, components) })
    }
}

impl HttpConnector for ByScheme<SharedHttpConnector> {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        if request.uri().starts_with("https:") { self.https.call(request) } else { self.http.call(request) }
    }
}

/// The AWS configuration of this process, or of one named profile.
#[derive(Debug)]
pub(super) struct Environment {
    profile: Option<String>,
    region: Region,
    http: SharedHttpClient,
}

impl Environment {
    pub(super) fn new(location: &Location, profile: Option<&str>) -> Environment {
        Environment {
            profile: profile.map(str::to_owned),
            region: Region::new(location.region.clone()),
            http: SharedHttpClient::new(ByScheme { http: direct_client(), https: proxied_client() }),
        }
    }

    fn loader(&self) -> ConfigLoader {
        let loader = aws_config::defaults(BehaviorVersion::latest());
        let loader = loader.http_client(self.http.clone()).region(self.region.clone());
        match &self.profile {
            Some(profile) => loader.profile_name(profile),
            None => loader,
        }
    }

    /// The endpoint from `AWS_ENDPOINT_URL_S3`, `AWS_ENDPOINT_URL` or the profile, with the precedence of the AWS tools.
    pub(super) async fn endpoint(&self, location: &Location) -> Result<Option<String>> {
        let refuse = |reason: String| Error::new(Class::Invalid, "connect", location.to_string(), reason);
        let config = self.loader().no_credentials().load().await;
        let key = ServiceConfigKey::builder().service_id("S3").env("AWS_ENDPOINT_URL").profile("endpoint_url").build();
        let key = key.map_err(|error| refuse(error.to_string()))?;
        let url = config.service_config().and_then(|services| services.load_config(key));

        match url.as_deref().map(|url| url.trim_end_matches('/')) {
            None | Some("") => Ok(None),
            Some(url) if is_endpoint(url) => Ok(Some(url.to_owned())),
            // The URL is left out because it may contain a password.
            Some(_) => Err(refuse(
                "the endpoint in AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL or the profile must be http:// or https://, a \
                 host and optionally a port"
                    .to_owned(),
            )),
        }
    }

    /// Builds the provider for each call. The SDK's providers report a configuration error only once, and never read
    /// a corrected file.
    async fn credentials(&self) -> provider::Result {
        let Some(profile) = &self.profile else {
            let chain = self.loader().load().await.credentials_provider();
            let chain = chain.ok_or_else(|| CredentialsError::not_loaded("the environment names no credentials"))?;
            return chain.provide_credentials().await;
        };

        // Not the standard chain, in which keys in the environment take precedence over the profile.
        let config = ProviderConfig::without_region().with_region(Some(self.region.clone()));
        let config = config.with_http_client(self.http.clone());
        let provider = ProfileFileCredentialsProvider::builder().configure(&config).profile_name(profile).build();
        provider.provide_credentials().await.map_err(|error| {
            let cause = super::attempt::causes(&error);
            CredentialsError::provider_error(format!("AWS profile {profile:?} provides no credentials: {cause}"))
        })
    }
}

impl ProvideCredentials for Environment {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        future::ProvideCredentials::new(self.credentials())
    }
}
