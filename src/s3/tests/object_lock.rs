//! The requests for Object Lock, against emulated buckets and policies.

use super::emulated::{Emulated, is_write};
use crate::{Class, ObjectLock, ObjectStore};

const CONFIGURATION: &str = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
    <DefaultRetention><Mode>COMPLIANCE</Mode><Days>30</Days></DefaultRetention></Rule></ObjectLockConfiguration>";

#[tokio::test]
async fn a_lock_is_read_from_a_head_and_extended_with_a_checksum() {
    let bucket = Emulated::serve(|exchange| {
        exchange.response_headers.push(("x-amz-object-lock-mode", "COMPLIANCE".to_owned()));
        exchange.response_headers.push(("x-amz-object-lock-retain-until-date", "2026-01-01T00:00:00.250Z".to_owned()));
        if exchange.request.path.ends_with("denied") {
            exchange.refuse(403, "AccessDenied");
        } else if is_write(exchange) {
            exchange.reply = Some((200, String::new()));
        }
    })
    .await;
    bucket.put("a", b"data");
    let store = bucket.store();

    let lock = ObjectLock { until_s: 1_767_225_601, is_compliance: true };
    assert_eq!(store.lock_of("a").await.unwrap(), Some(lock));
    assert!(store.lock_of("missing").await.unwrap_err().is_not_found());

    store.extend_lock("a", lock).await.unwrap();
    let [put] = &bucket.seen(is_write)[..] else { panic!("expected one write") };
    assert!(put.request.query.contains("retention") && put.headers.contains_key("content-md5"), "{put:?}");

    let error = store.extend_lock("denied", lock).await.unwrap_err();
    assert!(error.class == Class::Denied && error.reason.contains("s3:PutObjectRetention"), "{error}");
}

#[tokio::test]
async fn hidden_locks_are_an_error_unless_the_bucket_shows_no_default_retention() {
    let cases = [
        ((200, CONFIGURATION), 403, true),
        ((200, CONFIGURATION), 404, false),
        ((200, "<ObjectLockConfiguration/>"), 403, false),
        ((200, "not XML"), 403, false),
        ((403, ""), 403, true),
        ((403, ""), 404, false),
        ((404, ""), 403, false),
        ((501, ""), 403, false),
    ];
    for ((status, body), retention_status, is_hidden) in cases {
        let bucket = Emulated::serve(move |exchange| match exchange.request.query.contains("object-lock") {
            true => exchange.reply = Some((status, body.to_owned())),
            false => exchange.refuse(retention_status, "Refused"),
        })
        .await;

        let error = bucket.store().check_lock_visible("a").await.err();
        assert_eq!(error.as_ref().is_some_and(|error| error.has_unknown_locks()), is_hidden && status == 403);
        assert_eq!(error.map(|error| error.reason.contains("s3:GetObjectRetention")), is_hidden.then_some(true));
        assert_eq!(
            bucket.seen(|_| true).len(),
            if body == CONFIGURATION || status == 403 { 2 } else { 1 },
            "{status} {body}"
        );
    }
}
