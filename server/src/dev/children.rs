//! The running nodes of a development cluster: their start, the joining of spares, and their stop.

mod faults;
mod setup;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::transport::Channel;
use trefoil_model::cold::CollectMap;

use super::chaos::Request;
use super::child::{self, Action, Child, Ended, Join};
use super::shape::Place;
use super::stores::Stores;
use super::tls::Access;
use super::{
    DevError, READY_POLL, START_TIMEOUT, Wan, connection, io_error, next_steps, program, refusal, say, spares, warn,
};
use crate::api::http;
use crate::net::transport::Transport;
use crate::signal::StopSignals;
use faults::Faults;
pub(super) use setup::Setup;

/// How long the nodes may take to stop.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the start waits for a node that serves to connect to the others. Links may be cut on purpose.
const LINK_TIMEOUT: Duration = Duration::from_secs(10);

/// The proxies between the nodes.
pub(super) struct Links {
    pub wan: Arc<Wan>,
    /// Whether `--regions` was given.
    pub has_regions: bool,
    /// With `--chaos`: every pair of nodes has a proxy.
    pub is_complete: bool,
}

/// The running children.
pub(super) struct Cluster {
    children: Vec<Child>,
    /// One task for each child, which ends with it.
    ends: JoinSet<Ended>,
    /// The nodes whose end has not been seen.
    running: BTreeSet<u32>,
    /// `None` without TLS.
    access: Option<Access>,
    /// `None` without `--regions` and `--chaos`.
    links: Option<Links>,
    /// All nodes, including those that do not run.
    places: Vec<Place>,
    stores: Stores,
    faults: Faults,
}

impl Cluster {
    pub(super) fn new(access: Option<Access>, links: Option<Links>, places: Vec<Place>, stores: Stores) -> Cluster {
        let children = Vec::new();
        let ends = JoinSet::new();
        let running = BTreeSet::new();
        Cluster { children, ends, running, access, links, places, stores, faults: Faults::default() }
    }

    /// Starts the members together. New spares then join one by one, so that their IDs are their numbers.
    async fn start(&mut self) -> Result<(), DevError> {
        let (spares, founders): (Vec<_>, Vec<_>) = self.places.iter().cloned().partition(|place| place.is_spare);
        // Without spares, a node that has lost its data reports that itself.
        let has_grown = spares.iter().any(Place::has_identity);
        let (joining, members): (Vec<_>, Vec<_>) = spares.into_iter().partition(Place::has_to_join);

        for place in founders.into_iter().chain(members) {
            if place.is_removed() {
                say(&removed(place.number));
            } else if !place.has_identity() && (has_grown || place.is_spare) {
                warn(&format!("node {}: not started, because its data directory is empty", place.number));
            } else {
                self.spawn(place, None)?;
            }
        }
        self.until_ready().await?;

        for place in joining {
            let seeds = self.endpoints();
            let token = spares::token(self.channel()).await;
            let token = token.map_err(io_error("create a join token for", &place.settings()))?;
            self.spawn(place, Some(Join { seeds, token }))?;
            self.until_ready().await?;
        }
        Ok(())
    }

    fn spawn(&mut self, place: Place, join: Option<Join>) -> Result<(), DevError> {
        let scheme = self.http_scheme();
        let is_remote = self.children.first().is_some_and(|first| first.place.region != place.region);
        let region = if self.has_regions() || is_remote { format!("{}/", place.region) } else { String::new() };
        let wan = self.links.as_ref().map(|links| &*links.wan);
        let (child, end) = child::start(&program(), place, wan, join, self.has_proxies())?;

        say(&format!(
            "node {}: pid {}, zone {region}{}, endpoint {}, metrics {scheme}://{}/metrics, again: {}",
            child.place.number,
            child.pid,
            child.place.zone,
            child.place.client_address(),
            child.place.http_address(),
            child.again
        ));

        self.running.insert(child.place.number);
        self.ends.spawn(end);
        self.children.push(child);
        Ok(())
    }

    fn endpoints(&self) -> Vec<String> {
        self.children.iter().map(|child| child.place.client_address()).collect()
    }

    fn http_scheme(&self) -> &'static str {
        if self.access.is_some() { "https" } else { "http" }
    }

    fn has_regions(&self) -> bool {
        self.links.as_ref().is_some_and(|links| links.has_regions)
    }

    fn transport(&self) -> Transport {
        self.access.as_ref().map_or_else(Transport::default, |access| access.transport.clone())
    }

    fn channel(&self) -> Channel {
        connection::channel(self.endpoints(), self.tls_dir())
    }

    fn tls_dir(&self) -> Option<&Path> {
        self.access.as_ref().map(|access| access.admin.as_path())
    }

    /// Runs the nodes until a signal arrives.
    pub(super) async fn run(
        mut self,
        setup: &Setup,
        mut signals: StopSignals,
        mut chaos: mpsc::Receiver<Request>,
    ) -> Result<(), DevError> {
        let ready = tokio::select! {
            ready = self.set_up(setup) => ready,
            _ = signals.next_signal() => {
                if !setup.options.json {
                    return self.stop(setup).await;
                }
                Err(refusal(&setup.options.dir, "a signal or the end of standard input stopped it before it was ready"))
            }
        };

        if let Err(error) = ready {
            // The error of the start is more useful than an error in stopping the other nodes.
            let _ = self.stop(setup).await;
            return Err(error);
        }

        loop {
            tokio::select! {
                _ = signals.next_signal() => return self.stop(setup).await,
                Some(Ok(ended)) = self.ends.join_next() => self.report(&ended),
                // A command that has timed out while the cluster started is not carried out late.
                Some((order, reply)) = chaos.recv() => if !reply.is_closed() {
                    let _ = reply.send(self.obey(&order).await);
                },
            }
        }
    }

    /// Waits until every node serves and reaches the others, or has learned of its removal. Fails if one ends
    /// for another reason.
    async fn until_ready(&mut self) -> Result<(), DevError> {
        let deadline = Instant::now() + START_TIMEOUT;
        let transport = self.transport();
        let places: Vec<Place> = self.children.iter().map(|child| child.place.clone()).collect();

        for place in &places {
            let mut linked_by = None;
            while self.running.contains(&place.number) {
                let reason = match http::ask_health(&transport, place.http_address()).await {
                    Ok((200, text)) => {
                        let linked_by = *linked_by.get_or_insert_with(|| Instant::now() + LINK_TIMEOUT);
                        if !http::is_waiting(&text) || Instant::now() >= linked_by.min(deadline) {
                            break;
                        }
                        text
                    }
                    Ok((_, reason)) => reason,
                    Err(error) => error.to_string(),
                };

                if Instant::now() >= deadline {
                    let node = place.number;
                    let log = place.log();
                    let tail = child::tail(&place.log());
                    return Err(DevError::Slow { node, seconds: START_TIMEOUT.as_secs(), reason, log, tail });
                }

                if let Some(Ok(ended)) = self.ends.try_join_next()
                    && let Some(child) = self.note_end(&ended)
                {
                    let log = child.place.log();
                    let tail = child::tail(&child.place.log());
                    return Err(DevError::Ended { node: ended.number, status: ended.status, log, tail });
                }

                tokio::time::sleep(READY_POLL).await;
            }
        }
        Ok(())
    }

    /// Records that a node has exited. Returns the child, unless it exited because it was removed from the cluster.
    fn note_end(&mut self, ended: &Ended) -> Option<Child> {
        self.running.remove(&ended.number);
        let child = self.children.remove(self.children.iter().position(|child| child.place.number == ended.number)?);
        if child.place.is_removed() {
            say(&removed(ended.number));
            return None;
        }
        Some(child)
    }

    fn report(&mut self, ended: &Ended) {
        let Some(Child { pid, place, .. }) = self.note_end(ended) else { return };
        if self.faults.confirm_stop(ended) {
            return;
        }

        let Ended { number, status, .. } = ended;
        // A node that is started by hand would outlive this process, and block the ports of the next one.
        let heal = next_steps::heal(&program(), &place);
        warn(&format!("node {number}: pid {pid} has ended ({status}); start it again with: {heal}"));
        if !self.children.is_empty() {
            say(&format!("To reach the other nodes: export TREFOIL_ENDPOINT={}", self.endpoints().join(",")));
        }
    }

    /// Stops the children that are left.
    async fn stop(mut self, setup: &Setup) -> Result<(), DevError> {
        if setup.options.temporary {
            // The data is about to be removed, so the nodes need not drain their clients or flush.
            for child in &self.children {
                child.act(Action::Kill).await;
            }
            first_unclean(self.ends, self.running).await;
            say("stopped");
            return Ok(());
        }

        self.mend_links();
        // Dropping a child closes its standard input.
        let mut logs = self.children.drain(..).map(|child| (child.place.number, child.place.log())).collect_map();
        if let Some((node, status)) = first_unclean(self.ends, self.running).await {
            return Err(DevError::Unclean { node, status, log: logs.remove(&node).unwrap_or_default() });
        }
        say("stopped");
        Ok(())
    }
}

/// Waits for the `running` nodes to end. Returns one that did not stop in time, or else the first that failed, with its
/// status.
pub(super) async fn first_unclean(mut ends: JoinSet<Ended>, mut running: BTreeSet<u32>) -> Option<(u32, String)> {
    let deadline = Instant::now() + STOP_TIMEOUT;
    let mut failed = None;
    while let Ok(Some(ended)) = tokio::time::timeout_at(deadline, ends.join_next()).await {
        let Ok(Ended { number, status, clean }) = ended else { continue };
        running.remove(&number);
        failed = failed.or((!clean).then_some((number, status)));
    }

    let Some(late) = running.pop_first() else { return failed };
    let others: String = running.iter().map(|node| format!(", as is node {node}")).collect();
    Some((late, format!("it is still running after {} s{others}", STOP_TIMEOUT.as_secs())))
}

fn removed(node: u32) -> String {
    format!("node {node}: removed from the cluster, so it no longer runs")
}
