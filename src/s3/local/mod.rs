//! An embedded S3 server on loopback, for `trefoild dev` and for tests that need a real endpoint.
//!
//! ```text
//!   connection ─► hook: pass | return an error | drop the response | close | stall ─► s3s ─► files in a directory
//! ```
//!
//! It serves one directory with one pair of credentials. It never syncs its files, so it is for experiments, not for
//! real backups.

mod emulation;
mod hook;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hyper::body::Incoming;
use hyper::service::Service;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use s3s::HttpResponse;
use s3s::auth::SimpleAuth;
use s3s::service::S3ServiceBuilder;
use s3s_fs::FileSystem;
use tokio::net::TcpListener;
use tokio::task::{JoinHandle, JoinSet};

pub use emulation::{Emulation, Exchange};
pub use hook::{Hook, HttpFault, OnStored, Request};

/// The credentials that the server accepts.
#[derive(Debug, Clone)]
pub struct Credentials {
    /// The access key ID, which is sent with each request.
    pub access_key: String,
    /// The key that signs requests. It is never sent.
    pub secret_key: String,
}

/// A server that runs until it is dropped.
pub struct LocalS3 {
    address: SocketAddr,
    task: JoinHandle<()>,
}

impl LocalS3 {
    /// Serves `directory` on `listener`; each subdirectory is a bucket. Every request passes through `hook` first.
    /// Each stored object is reported to `on_stored`.
    pub fn serve(
        listener: TcpListener,
        directory: &Path,
        credentials: &Credentials,
        hook: Option<Arc<Hook>>,
        on_stored: Option<Arc<OnStored>>,
    ) -> io::Result<LocalS3> {
        let address = listener.local_addr()?;
        let mut builder = service_of(directory)?;
        builder.set_auth(SimpleAuth::from_single(credentials.access_key.as_str(), credentials.secret_key.as_str()));
        let task = tokio::spawn(accept(listener, hook::Hooked { service: builder.build(), hook, on_stored }));
        Ok(LocalS3 { address, task })
    }

    /// Serves `directory` like another store: `emulation` sees each request first and may change it. Signatures are not
    /// checked.
    pub fn emulate(listener: TcpListener, directory: &Path, emulation: Arc<Emulation>) -> io::Result<LocalS3> {
        let address = listener.local_addr()?;
        let service = service_of(directory)?.build();
        Ok(LocalS3 { address, task: tokio::spawn(accept(listener, emulation::Emulated { service, emulation })) })
    }

    /// Creates a bucket in a server's directory, unless it exists.
    pub fn make_bucket(directory: &Path, bucket: &str) -> io::Result<PathBuf> {
        let path = directory.join(bucket);
        std::fs::create_dir_all(&path)?;
        Ok(path)
    }

    /// The address that the server listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The server's address as an endpoint URL.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }
}

impl Drop for LocalS3 {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn service_of(directory: &Path) -> io::Result<S3ServiceBuilder> {
    std::fs::create_dir_all(directory)?;
    let files = FileSystem::new(directory).map_err(|error| io::Error::other(format!("{error:?}")))?;
    Ok(S3ServiceBuilder::new(files))
}

/// Accepts and serves connections. They are closed when this task ends.
async fn accept<S>(listener: TcpListener, service: S)
where
    S: Service<hyper::Request<Incoming>, Response = HttpResponse, Error = io::Error> + Clone + Send + 'static,
    S::Future: Send + 'static,
{
    let mut connections = JoinSet::new();
    loop {
        let accepted = match listener.accept().await {
            // A response is sent in several writes. None should wait for the client to acknowledge the previous one.
            Ok((stream, _)) => stream.set_nodelay(true).map(|()| stream),
            Err(error) => {
                tracing::warn!(%error, "the local S3 could not accept a connection");
                tokio::task::yield_now().await;
                continue;
            }
        };
        // The client may have disconnected already.
        let Ok(stream) = accepted else { continue };

        while connections.try_join_next().is_some() {}
        let service = service.clone();
        connections.spawn(async move {
            let connection = auto::Builder::new(TokioExecutor::new());
            // A client that disconnects in mid-request is not worth a warning.
            let _ = connection.serve_connection(TokioIo::new(stream), service).await;
        });
    }
}
