//! Reports from current metadata, for commands that conclude from a report that they have nothing to do.

use tonic::Status;
use tonic::metadata::MetadataMap;
use trefoil_proto::{LATEST_HEADER, v1};

use crate::admin::Admin;

/// Brings this node's metadata up to date if the request has [`LATEST_HEADER`].
pub(crate) async fn catch_up_if_asked(admin: &Admin, headers: &MetadataMap) -> Result<(), Status> {
    if headers.contains_key(LATEST_HEADER) {
        admin.catch_up_metadata().await.map_err(v1::Error::into_status)?;
    }
    Ok(())
}
