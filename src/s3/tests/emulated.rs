//! A loopback bucket behind an emulation, with a record of its exchanges.

use std::sync::Arc;

use aws_sdk_s3::config::Credentials;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::net::TcpListener;

use crate::local::{Exchange, LocalS3};
use crate::{Limits, Location, S3};

pub(crate) struct Emulated {
    directory: TempDir,
    server: LocalS3,
    exchanges: Arc<Mutex<Vec<Exchange>>>,
}

impl Emulated {
    pub(crate) async fn serve(emulation: impl Fn(&mut Exchange) + Send + Sync + 'static) -> Emulated {
        let directory = tempfile::tempdir().unwrap();
        LocalS3::make_bucket(directory.path(), "backups").unwrap();
        let exchanges = Arc::<Mutex<Vec<Exchange>>>::default();
        let record = exchanges.clone();
        let recording = move |exchange: &mut Exchange| {
            emulation(exchange);
            record.lock().push(exchange.clone());
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = LocalS3::emulate(listener, directory.path(), Arc::new(recording)).unwrap();
        Emulated { directory, server, exchanges }
    }

    pub(crate) fn endpoint(&self) -> String {
        self.server.endpoint()
    }

    /// A store that probes, like that of a node.
    pub(crate) fn store(&self) -> S3 {
        self.store_with(super::limits())
    }

    pub(crate) fn store_with(&self, limits: Limits) -> S3 {
        let credentials = Credentials::new("key", "secret", None, None, "tests");
        S3::new(location(Some(self.endpoint())), limits, credentials).unwrap().with_probe()
    }

    /// Stores an object without a request.
    pub(crate) fn put(&self, key: &str, body: &[u8]) {
        let path = self.directory.path().join("backups/p").join(key);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, body).unwrap();
    }

    /// The exchanges so far that match.
    pub(crate) fn seen(&self, matches: impl Fn(&Exchange) -> bool) -> Vec<Exchange> {
        self.exchanges.lock().iter().filter(|exchange| matches(exchange)).cloned().collect()
    }
}

pub(crate) fn location(endpoint: Option<String>) -> Location {
    let (region, bucket, prefix) = ("us-east-1".to_owned(), "backups".to_owned(), "p".to_owned());
    Location { endpoint, region, bucket, prefix, path_style: true }
}

pub(crate) fn is_write(exchange: &Exchange) -> bool {
    exchange.request.method != "GET" && exchange.request.method != "HEAD"
}
