//! A bucket that nodes back up to: an S3 server in the parent process, whose objects are files beside the nodes'
//! directories.
//!
//! It listens only on loopback, and accepts one pair of credentials, which is not secret. It stops with the parent;
//! nodes that keep running reconnect when the parent is back.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use tokio::net::TcpListener;
use trefoil_s3::Location;
use trefoil_s3::local::{Credentials, LocalS3, OnStored};

use super::{DevError, io_error, write_back};
use crate::config::BackupConfig;
use crate::priority::Behind;
use crate::runtime::ThreadRuntime;

const BUCKET: &str = "backups";

/// The fixed credentials of the local S3 server.
pub(super) const ACCESS_KEY: &str = "trefoil";
pub(super) const SECRET_KEY: &str = "trefoil-dev";

/// Serves a bucket from the directory `root`, at a low priority: unlike a real S3, it shares the nodes' cores.
pub(super) async fn serve(root: &Path, port: u16) -> Result<(LocalS3, ThreadRuntime), DevError> {
    let address = address(port);
    let taken = |source| DevError::BucketTaken { port, source };
    let listener = TcpListener::bind(address).await.and_then(TcpListener::into_std).map_err(taken)?;

    let root = root.to_owned();
    LocalS3::make_bucket(&root, BUCKET).map_err(io_error("create", &root))?;
    crate::serve::privacy::restrict_directory(&root).map_err(io_error("restrict access to", &root))?;
    let credentials = Credentials { access_key: ACCESS_KEY.to_owned(), secret_key: SECRET_KEY.to_owned() };

    let start = || {
        let runtime = ThreadRuntime::start_behind("bucket", Behind::Short)?;
        let written = write_back::start(root.clone())?;
        let objects = root.clone();
        let on_stored: Arc<OnStored> = Arc::new(move |path: &str| drop(written.send(objects.join(path))));
        let entered = runtime.handle().enter();
        let listener = TcpListener::from_std(listener)?;
        let server = LocalS3::serve(listener, &root, &credentials, None, Some(on_stored))?;
        drop(entered);
        Ok((server, runtime))
    };

    start().map_err(io_error("serve", &root))
}

/// The nodes' backup settings for this bucket.
pub(super) fn settings(port: u16) -> BackupConfig {
    BackupConfig::to(Location {
        endpoint: Some(format!("http://{}", address(port))),
        region: "us-east-1".to_owned(),
        bucket: BUCKET.to_owned(),
        prefix: String::new(),
        path_style: true,
    })
}

/// The same for a spare's file, which otherwise would get the bucket of any region from the member that it joins.
pub(super) fn section_of_spare(port: u16) -> String {
    let BackupConfig { region, bucket, .. } = settings(port);
    let endpoint = address(port);
    format!(
        "\n[backup]\nendpoint = \"http://{endpoint}\"\nregion = \"{region}\"\nbucket = \"{bucket}\"\n\
         path_style = true\nper_region = true\n"
    )
}

/// A line that tells the user the bucket's address and credentials.
pub(super) fn about(port: u16, region: Option<&str>) -> String {
    let whose = region.map(|region| format!(" of {region}")).unwrap_or_default();
    format!(
        "backups{whose} go to s3://{BUCKET} on the local S3 server http://{}; credentials: \
         AWS_ACCESS_KEY_ID={ACCESS_KEY} AWS_SECRET_ACCESS_KEY={SECRET_KEY}",
        address(port)
    )
}

fn address(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}
