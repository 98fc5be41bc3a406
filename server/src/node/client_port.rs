//! The client port: opened last, closed first.

use std::sync::Arc;

use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};

use super::{Node, StartError};
use crate::admin::Admin;
use crate::api::grpc::{self, HealthService};
use crate::auth::Auth;
use crate::net::accept::Acceptor;
use crate::net::{connections, listen};

/// What ends the service to clients.
pub(super) struct ClientPort {
    pub(super) auth: Arc<Auth>,
    stop: watch::Sender<bool>,
    health: HealthService,
}

impl ClientPort {
    pub(super) fn new(auth: Arc<Auth>) -> ClientPort {
        ClientPort { auth, stop: watch::Sender::default(), health: HealthService::default() }
    }

    /// Reports NOT_SERVING to health watchers, then takes no more calls.
    pub(super) async fn close(&self) {
        self.health.stop().await;
        self.stop.send_replace(true);
    }
}

impl Node {
    pub(super) fn serve_clients(&mut self, listener: TcpListener, admin: &Arc<Admin>) -> Result<(), StartError> {
        let ClientPort { auth, stop, health } = &self.clients;
        // Only now, so that no login is checked against roles that were replaced while the node was down.
        auth.start(self.log.clone()).map_err(StartError::Audit)?;
        let mut sockets = Vec::new();
        for (lane, runtime) in self.lanes.iter().zip(&self.runtimes) {
            let (sender, receiver) = mpsc::unbounded_channel();
            let routes = grpc::routes(lane.clone(), admin.clone(), auth.clone(), health.clone());
            listen::serve(runtime, routes, receiver, stop.subscribe());
            sockets.push(sender);
        }
        self.tasks.push(tokio::spawn(health.clone().follow(self.shared.clone())));
        let acceptor = Acceptor::new(&connections::CLIENT, listener, self.shared.peers.transport());
        let mut stop = stop.subscribe();
        self.tasks.push(tokio::spawn(async move {
            // Closes the listener at once: a connection that is accepted but never served would fail its first call.
            tokio::select! {
                () = listen::distribute(acceptor, sockets) => {}
                _ = stop.wait_for(|stop| *stop) => {}
            }
        }));
        Ok(())
    }
}
