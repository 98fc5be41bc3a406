//! The client port: opened last, closed first.

use std::sync::Arc;

use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};

use super::Node;
use crate::admin::Admin;
use crate::api::grpc::{self, HealthService};
use crate::net::accept::Acceptor;
use crate::net::{connections, listen};

/// What ends the service to clients.
#[derive(Default)]
pub(super) struct ClientPort {
    stop: watch::Sender<bool>,
    health: HealthService,
}

impl ClientPort {
    /// Reports NOT_SERVING to health watchers, then takes no more calls.
    pub(super) async fn close(&self) {
        self.health.stop().await;
        self.stop.send_replace(true);
    }
}

impl Node {
    pub(super) fn serve_clients(&mut self, listener: TcpListener, admin: &Arc<Admin>) {
        let ClientPort { stop, health } = &self.clients;
        let mut sockets = Vec::new();
        for (lane, runtime) in self.lanes.iter().zip(&self.runtimes) {
            let (sender, receiver) = mpsc::unbounded_channel();
            let routes = grpc::routes(lane.clone(), admin.clone(), health.clone());
            listen::serve(runtime, routes, receiver, stop.subscribe());
            sockets.push(sender);
        }
        self.tasks.push(tokio::spawn(health.clone().follow(self.shared.clone())));
        let acceptor = Acceptor::new(&connections::CLIENT, listener, self.shared.peers.transport());
        self.tasks.push(tokio::spawn(listen::distribute(acceptor, sockets)));
    }
}
