//! Reads and extends the retention of objects under Object Lock.

use aws_sdk_s3::primitives::DateTime;
use aws_sdk_s3::types::{ObjectLockRetention, ObjectLockRetentionMode};

use super::S3;
use super::attempt::Request;
use super::delete::add_content_md5;
use crate::{Class, Error, ObjectLock, Result};

impl S3 {
    pub(super) async fn read_lock(&self, key: &str) -> Result<Option<ObjectLock>> {
        let ask = Request { call: "HEAD", key, bytes: 0 };
        Ok(self.attempts(ask, |_| self.head_once(key)).await?.lock)
    }

    pub(super) async fn put_retention(&self, key: &str, lock: ObjectLock) -> Result<()> {
        let mode =
            if lock.is_compliance { ObjectLockRetentionMode::Compliance } else { ObjectLockRetentionMode::Governance };
        let retention = ObjectLockRetention::builder().mode(mode).retain_until_date(DateTime::from_secs(lock.until_s));
        let request = self.client.put_object_retention().bucket(&self.location.bucket).key(self.location.key(key));
        let request = request.retention(retention.build());

        let send = || async {
            let sent = request.clone().customize().mutate_request(add_content_md5).send().await;
            sent.map(drop).map_err(|failed| self.failed("PUT", key, &failed))
        };
        let ask = Request { call: "PUT", key, bytes: 0 };
        self.attempts(ask, |_| send()).await.map_err(|error| needing("s3:PutObjectRetention", error))
    }

    /// Fails if the credentials may not read the object's retention, unless the bucket has no default retention.
    /// Without that permission a HEAD just omits the lock, whereas GetObjectRetention is denied.
    pub(super) async fn check_retention_readable(&self, key: &str) -> Result<()> {
        let default = self.default_retention().await;
        if default == DefaultRetention::Absent {
            return Ok(());
        }

        let request = self.client.get_object_retention().bucket(&self.location.bucket).key(self.location.key(key));
        let send = || async { request.clone().send().await.map_err(|failed| self.failed("GET", key, &failed)) };
        match self.attempts(Request { call: "GET", key, bytes: 0 }, |_| send()).await {
            Err(error) if error.class == Class::Denied && default == DefaultRetention::Hidden => {
                let permissions = "s3:GetBucketObjectLockConfiguration and s3:GetObjectRetention";
                Err(needing(permissions, error).with_unknown_locks())
            }
            Err(error) if error.class == Class::Denied => Err(needing("s3:GetObjectRetention", error)),
            _ => Ok(()),
        }
    }

    /// Reads the bucket's default retention, with a single attempt. Any failure but a denial means that there is none:
    /// stores without Object Lock respond in many ways, some seemingly transient.
    async fn default_retention(&self) -> DefaultRetention {
        let request = self.client.get_object_lock_configuration().bucket(&self.location.bucket);
        let send = async {
            match request.send().await {
                Ok(answer) => {
                    let retention = answer.object_lock_configuration.and_then(|it| it.rule?.default_retention);
                    Ok(retention.map_or(DefaultRetention::Absent, |_| DefaultRetention::Present))
                }
                Err(failed) if failed.raw_response().is_some_and(|response| response.status().as_u16() == 403) => {
                    Ok(DefaultRetention::Hidden)
                }
                Err(failed) => Err(self.failed("GET", "", &failed)),
            }
        };

        let answer = self.attempt(self.limits.attempt, Request { call: "GET", key: "", bytes: 0 }, 0, send).await;
        answer.unwrap_or(DefaultRetention::Absent)
    }
}

/// Whether a bucket locks new objects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DefaultRetention {
    Absent,
    Present,
    /// The credentials may not read the configuration.
    Hidden,
}

/// Names the permission in a denial.
fn needing(permission: &str, mut error: Error) -> Error {
    if error.class == Class::Denied {
        error.reason.push_str(&format!("; extending Object Lock needs {permission}"));
    }
    error
}
