//! Emulates other stores' behaviour, through a function that sees each request's headers and may alter the exchange.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, HeaderName, HeaderValue};
use hyper::service::Service;
use hyper::{HeaderMap, StatusCode};
use s3s::service::S3Service;
use s3s::{Body, HttpResponse};

use super::Request;

/// One request, and what the server is to do with it.
#[derive(Debug, Clone)]
pub struct Exchange {
    /// Its method, path and query.
    pub request: Request,
    /// The request's headers, by lower-case name. The server uses them as the emulation leaves them.
    pub headers: BTreeMap<String, String>,
    /// A status and a body to send instead of serving the request.
    pub reply: Option<(u16, String)>,
    /// Headers to set in the response.
    pub response_headers: Vec<(&'static str, String)>,
    /// How long the server waits before it acts.
    pub delay: Duration,
}

impl Exchange {
    /// Replies with an S3 error.
    pub fn refuse(&mut self, status: u16, code: &str) {
        self.reply = Some((status, format!("<Error><Code>{code}</Code><Message>emulated</Message></Error>")));
    }
}

/// A function that inspects each exchange and may alter it.
pub type Emulation = dyn Fn(&mut Exchange) + Send + Sync;

/// A server behind an emulation.
#[derive(Clone)]
pub(super) struct Emulated {
    pub service: S3Service,
    pub emulation: Arc<Emulation>,
}

impl Service<hyper::Request<Incoming>> for Emulated {
    type Response = HttpResponse;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<HttpResponse>>;

    fn call(&self, request: hyper::Request<Incoming>) -> Self::Future {
        Box::pin(self.clone().serve(request))
    }
}

impl Emulated {
    async fn serve(self, mut request: hyper::Request<Incoming>) -> io::Result<HttpResponse> {
        let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
        let mut exchange = Exchange {
            request: Request::of(&request),
            headers: request.headers().iter().map(|(name, value)| (name.to_string(), text(value))).collect(),
            reply: None,
            response_headers: Vec::new(),
            delay: Duration::ZERO,
        };

        (self.emulation)(&mut exchange);
        tokio::time::sleep(exchange.delay).await;

        let mut response = if let Some((status, body)) = exchange.reply {
            // A connection that closes during the upload would hide the reply from the client.
            request.into_body().collect().await.map_err(io::Error::other)?;
            let mut response = HttpResponse::new(Body::from(Bytes::from(body)));
            *response.status_mut() = StatusCode::from_u16(status).map_err(io::Error::other)?;
            response
        } else {
            request.headers_mut().clear();
            set(request.headers_mut(), exchange.headers)?;
            // Changed headers would not match the signature.
            request.headers_mut().remove(AUTHORIZATION);
            Service::call(&self.service, request).await.map_err(|error| io::Error::other(format!("{error:?}")))?
        };

        set(response.headers_mut(), exchange.response_headers)?;
        Ok(response)
    }
}

fn set(headers: &mut HeaderMap, values: impl IntoIterator<Item = (impl AsRef<str>, String)>) -> io::Result<()> {
    for (name, value) in values {
        let name = HeaderName::try_from(name.as_ref()).map_err(io::Error::other)?;
        headers.insert(name, HeaderValue::try_from(value).map_err(io::Error::other)?);
    }
    Ok(())
}
