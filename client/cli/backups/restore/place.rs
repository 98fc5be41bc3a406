//! The options that name the bucket of a restore.

use clap::Args;
use trefoil_proto::v1::BackupPlace;

/// A bucket, where it is not the one that the cluster backs up to.
#[derive(Debug, Args)]
pub(super) struct Place {
    /// The bucket to restore from [default: this cluster's backup bucket]
    #[arg(long, env = "TREFOIL_BACKUP_BUCKET")]
    bucket: Option<String>,
    /// Key prefix in the bucket
    #[arg(long, requires = "bucket", env = "TREFOIL_BACKUP_PREFIX", default_value = "", hide_default_value = true)]
    prefix: String,
    /// Endpoint of an S3-compatible store [default: AWS]
    #[arg(long, requires = "bucket", env = "TREFOIL_BACKUP_ENDPOINT", value_name = "URL", id = "s3_endpoint")]
    s3_endpoint: Option<String>,
    /// AWS region of the bucket
    #[arg(long, requires = "bucket", env = "TREFOIL_BACKUP_REGION", default_value = "us-east-1", value_name = "NAME")]
    s3_region: String,
    /// Use path-style S3 URLs instead of virtual-hosted ones
    #[arg(long, requires = "bucket", env = "TREFOIL_BACKUP_PATH_STYLE")]
    path_style: bool,
}

impl Place {
    pub(super) fn to_proto(&self) -> Option<BackupPlace> {
        Some(BackupPlace {
            bucket: self.bucket.clone()?,
            prefix: self.prefix.clone(),
            endpoint: self.s3_endpoint.clone().unwrap_or_default(),
            region: self.s3_region.clone(),
            path_style: self.path_style,
        })
    }
}
