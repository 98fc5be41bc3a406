//! Endpoints that do not speak gRPC. `server/tests/statements/typed.rs` covers the peer port.

use std::time::Duration;

use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncWriteExt, copy, sink};
use tokio::net::TcpListener;
use tokio::time::timeout;
use tonic::codegen::http::Response;

use super::{start, written};
use crate::Client;
use crate::transport::CONNECT_TIMEOUT;

/// The start of a CQL port's answer to the HTTP/2 preface.
const CQL_ERROR: &[u8] = b"\x85\0I \0\0\0\0]\0\0\0\n\0WInvalid or unsupported protocol version";

/// The address of a port that gives every connection this answer.
async fn answering(answer: &'static [u8]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            tokio::spawn(async move {
                socket.readable().await?;
                socket.write_all(answer).await?;
                socket.shutdown().await?;
                copy(&mut socket, &mut sink()).await
            });
        }
    });
    address
}

#[tokio::test]
async fn a_wrong_port_is_named_without_waiting_for_the_timeout() {
    for (answer, expected) in [
        (CQL_ERROR, "this is a CQL port"),
        (b"HTTP/1.1 400 Bad Request\r\n\r\n".as_slice(), "this is an HTTP port"),
        (b"\x15\x03\x03\0\x02\x02F".as_slice(), "the port requires TLS"),
    ] {
        let builder = Client::builder([answering(answer).await]).timeout(Duration::from_secs(3_600));
        let error = timeout(Duration::from_secs(60), builder.connect()).await.unwrap().unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
        assert_eq!(matches!(error, crate::Error::WrongPort { .. }), expected != "the port requires TLS", "{error}");
    }
}

#[tokio::test]
async fn an_http_port_that_speaks_http2_is_named_too() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let builder = Client::builder([listener.local_addr().unwrap().to_string()]).timeout(Duration::from_secs(3_600));
    let serve = async {
        let server = Builder::new(TokioExecutor::new());
        while let Ok((socket, _)) = listener.accept().await {
            let not_found = tower::service_fn(|_| async { Response::builder().status(404_u16).body(String::new()) });
            let _ = server.serve_connection(TokioIo::new(socket), TowerToHyperService::new(not_found)).await;
        }
    };

    let error = tokio::select! {
        () = serve => panic!("the listener failed"),
        result = timeout(Duration::from_secs(60), builder.connect()) => result.unwrap().unwrap_err(),
    };
    assert!(error.to_string().contains("this is an HTTP port"), "{error}");
}

#[tokio::test]
async fn a_silent_endpoint_leaves_time_for_the_next() {
    let cluster = start(|_, _, _| written()).await;
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();

    let endpoints = [silent.local_addr().unwrap().to_string(), cluster.address()];
    // A busy machine can miss so short a timeout. A client that waits for the first endpoint misses it every time.
    let connect =
        async { while Client::builder(endpoints.clone()).timeout(CONNECT_TIMEOUT).connect().await.is_err() {} };
    timeout(Duration::from_secs(60), connect).await.unwrap();
}

#[tokio::test]
async fn one_right_endpoint_is_enough() {
    let cluster = start(|_, _, _| written()).await;
    let client = Client::builder([answering(CQL_ERROR).await, cluster.address()]).connect().await.unwrap();
    assert_eq!(client.local_region(), Some("local"));
}
