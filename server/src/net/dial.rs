//! Outgoing connections: the settings of every channel to another node.

use std::collections::HashMap;
use std::sync::LazyLock;
use std::time::Duration;

use tonic::transport::Endpoint;

use super::{CONNECTION_WINDOW, STREAM_WINDOW};

/// Time to a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Where nodes are to be dialled, if not where they say: `address=other,...`. For tests, which put something in between
/// that loses what they want lost.
const ROUTES: &str = "TREFOIL_PEER_ROUTES";

fn routed(address: &str) -> &str {
    static GIVEN: LazyLock<HashMap<String, String>> = LazyLock::new(|| {
        let given = std::env::var(ROUTES).unwrap_or_default();
        let pair = |route: &str| route.split_once('=').map(|(address, other)| (address.to_owned(), other.to_owned()));
        given.split(',').filter_map(pair).collect()
    });
    GIVEN.get(address).map_or(address, String::as_str)
}

/// How a channel between nodes is set up; errors name the address.
pub(crate) fn endpoint(address: &str) -> Result<Endpoint, String> {
    let address = routed(address);
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|error| format!("{address}: {error}"))?;
    Ok(endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW))
}
