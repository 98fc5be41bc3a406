//! A bucket: an S3 server behind a proxy, so that the same faults work with any server.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use parking_lot::Mutex;
use tokio::net::TcpListener;
use trefoil_s3::local::{Credentials, Exchange, LocalS3};
use trefoil_s3::{Limits, Location, ObjectStore, S3};

use super::Setup;
use super::links::{Direction, relay};
use super::network::listen;

pub const NAME: &str = "backups";
pub const REGION: &str = "us-east-1";

const ACCESS_KEY: &str = "world";
const SECRET_KEY: &str = "only-for-tests";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BucketFault {
    ClosesConnections,
    AnswersSlowDown,
}

pub struct Bucket {
    pub prefix: String,
    pub requests: Arc<Direction>,
    pub responses: Arc<Direction>,
    proxy: SocketAddr,
    server: SocketAddr,
    faults: Arc<Mutex<Vec<BucketFault>>>,
    _built_in: Option<LocalS3>,
}

impl Bucket {
    /// The environment of every process of a history.
    pub const CREDENTIALS: [(&str, &str); 3] = [
        ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
        ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
        ("AWS_EC2_METADATA_DISABLED", "true"),
    ];

    pub(super) fn serve(setup: &Setup, number: usize, proxy: SocketAddr, has_own_prefix: bool) -> Bucket {
        let suffix = if number == 0 { String::new() } else { format!("-{number}") };
        let directory = setup.directory.join(format!("s3{suffix}"));
        let any_port = SocketAddr::new(proxy.ip(), 0);
        LocalS3::make_bucket(&directory, NAME).unwrap();

        let credentials = Credentials { access_key: ACCESS_KEY.to_owned(), secret_key: SECRET_KEY.to_owned() };
        let (server, prefix, built_in) = match setup.s3 {
            // Other histories use that server too.
            Some(server) => {
                (server, format!("{}-{}", setup.swarm.seed, UNIX_EPOCH.elapsed().unwrap().as_micros()), None)
            }
            None => {
                let server = LocalS3::serve(listen(any_port), &directory, &credentials, None, None).unwrap();
                (server.address(), "world".to_owned(), Some(server))
            }
        };
        let bucket = Bucket {
            prefix: if has_own_prefix { prefix + &suffix } else { prefix },
            requests: Arc::default(),
            responses: Arc::default(),
            proxy,
            server,
            faults: Arc::default(),
            _built_in: built_in,
        };

        let slow_down = Arc::new(|exchange: &mut Exchange| exchange.refuse(503, "SlowDown"));
        let throttled = LocalS3::emulate(listen(any_port), &directory, slow_down).unwrap();
        bucket.spawn_proxy(listen(proxy), throttled);
        bucket
    }

    fn spawn_proxy(&self, listener: TcpListener, throttled: LocalS3) {
        let server = self.server;
        let faults = self.faults.clone();
        let requests = self.requests.clone();
        let responses = self.responses.clone();

        tokio::spawn(async move {
            loop {
                let (dialler, _) = listener.accept().await.unwrap();
                let target = match faults.lock().last() {
                    Some(BucketFault::ClosesConnections) => continue,
                    Some(BucketFault::AnswersSlowDown) => throttled.address(),
                    None => server,
                };
                tokio::spawn(relay(dialler, target, requests.clone(), responses.clone()));
            }
        });
    }

    pub fn begin(&self, fault: BucketFault) {
        self.faults.lock().push(fault);
        self.requests.break_connections();
    }

    pub fn end(&self, fault: BucketFault) {
        self.faults.lock().retain(|other| *other != fault);
        self.requests.break_connections();
    }

    pub fn endpoint(&self) -> String {
        format!("http://{}", self.proxy)
    }

    /// The options with which `trefoil` finds the bucket without asking a cluster.
    pub fn options(&self) -> String {
        self.options_for(&self.prefix)
    }

    /// The same for another prefix.
    pub fn options_for(&self, prefix: &str) -> String {
        let endpoint = self.endpoint();
        format!("--s3-endpoint {endpoint} --s3-region {REGION} --path-style --bucket {NAME} --prefix {prefix}")
    }

    /// Whether it has any object of a cluster.
    pub async fn has_cluster(&self, id: &str) -> bool {
        !self.objects().await.list_all(&format!("{id}/")).await.unwrap().is_empty()
    }

    /// Access to the objects that no fault affects.
    pub async fn objects(&self) -> Box<dyn ObjectStore> {
        self.objects_under(&self.prefix).await
    }

    /// The same for another prefix.
    pub async fn objects_under(&self, prefix: &str) -> Box<dyn ObjectStore> {
        let location = Location {
            endpoint: Some(format!("http://{}", self.server)),
            region: REGION.to_owned(),
            bucket: NAME.to_owned(),
            prefix: prefix.to_owned(),
            path_style: true,
        };
        Box::new(S3::connect(location, Limits::default(), None).await.unwrap())
    }
}
