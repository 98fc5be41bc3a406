//! A node's TLS files: refused at startup, rotated under load, and about to expire.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use trefoil_client::certs::{Authority, Issued, Validity, now_s, read_certificates};
use trefoil_proto::v1::Consistency::Quorum;
use trefoil_proto::v1::StatusRequest;
use trefoil_proto::v1::cluster_client::ClusterClient;

use crate::bad_starts::refused;
use crate::cluster::Cluster;
use crate::door::Door;
use crate::identity::Identity;
use crate::process::Settings;
use crate::tls::{logs, shows_metric};
use crate::wait::until;

fn install(directory: &Path, issued: &Issued) {
    fs::write(directory.join("tls.crt"), &issued.certificate).unwrap();
    fs::write(directory.join("tls.key"), &issued.key).unwrap();
}

fn has_no_key(text: &str, issued: &Issued) -> bool {
    issued.key.lines().filter(|line| line.len() > 30).all(|line| !text.contains(line))
}

/// Waits until all ports of node `id` present `issued` to new connections of `client`.
async fn presents(cluster: &Cluster, id: u32, client: &Identity, issued: &Issued) {
    let (place, expected) = (&cluster.node(id).place, read_certificates(issued.certificate.as_bytes()).unwrap());
    for address in [place.client, place.peer, place.http] {
        until(&format!("{address} presents the expected certificate"), async || {
            let found = client.certificate_at(address).await.map_err(|error| error.to_string())?;
            if found == expected[0].1 { Ok(()) } else { Err(format!("{found:?}")) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_refuses_to_start_with_files_that_are_not_its_own() {
    let mut cluster = Cluster::prepare_in(&["a"], Settings::default());
    let certs = cluster.use_tls();
    let (directory, ca, day) = (certs.node_path(1), certs.authority(), Validity::days(1));
    let (own, second) = (ca.node(1, &[], day).unwrap(), ca.node(2, &[], day).unwrap());
    let foreign = |name| Authority::generate(name, day).unwrap().node(1, &[], day).unwrap();
    for (issued, expected) in [
        (second.clone(), "certificate of node 2, but this is node 1"),
        (foreign("other"), "not the certificate of a node of cluster test"),
        (ca.client("admin", day).unwrap(), "needs the DNS name nodes.test"),
        (foreign("test"), "not signed by a CA in tls.ca_file"),
        (ca.node(1, &[], Validity { from_s: 0, until_s: 60 }).unwrap(), "expired at 1970-01-01T00:01:00Z"),
        (Issued { key: second.key.clone(), ..own.clone() }, "does not match the certificate"),
        (Issued { key: own.key.replace('\n', " "), ..own.clone() }, "no complete, unencrypted private key"),
        (Issued { certificate: own.key.clone(), ..own.clone() }, "holds no certificate"),
    ] {
        install(&directory, &issued);
        let said = refused(cluster.node_mut(1)).await;
        assert!(said.contains(expected) && said.contains("tls.") && has_no_key(&said, &own), "{expected}: {said}");
    }
    install(&directory, &own);
    cluster.begin().await;
    cluster.kill(1);
    install(&directory, &second);
    let said = refused(cluster.node_mut(1)).await;
    assert!(said.contains("certificate of node 2, but this is node 1 according to its data directory"), "{said}");
}

/// Writes and reads at QUORUM without retries, over new connections to each node in turn. Returns the number of rounds.
async fn load(cluster: &Cluster, client: &std::sync::Mutex<Identity>, stop: &AtomicBool) -> i64 {
    for round in 0.. {
        if stop.load(Ordering::Relaxed) {
            return round;
        }
        let door = Door::over(client.lock().unwrap().channel(cluster.node(round as u32 % 3 + 1).place.client));
        for key in 0..5 {
            door.write(key, round, Quorum).await.unwrap();
            assert_eq!(door.read(key, Quorum).await.unwrap(), Some(round));
        }
    }
    unreachable!()
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_and_the_ca_are_rotated_under_load() {
    let mut cluster = Cluster::prepare(1, Settings::default());
    let certs = cluster.use_tls();
    cluster.begin().await;
    cluster.whole().await;
    let (year, old) = (Validity::days(365), cluster.admin());
    let ca = Authority::generate("test", year).unwrap();
    let both = Identity { ca: format!("{}{}", old.ca, ca.certificate()), ..old.clone() };
    let new = Identity { ca: ca.certificate().to_owned(), own: Some(ca.client("admin", year).unwrap()), ..old.clone() };
    let issued: Vec<Issued> = cluster.ids().map(|id| ca.node(id, &[], year).unwrap()).collect();
    // Anonymous, so that no connection is opened with the old client certificate just as its CA is removed.
    let (client, stop) = (std::sync::Mutex::new(both.presenting(None)), AtomicBool::new(false));
    let trust = async |bundle: &str, client: Identity, is_admitted: bool| {
        for id in cluster.ids() {
            fs::write(certs.node_path(id).join("ca.crt"), bundle).unwrap();
        }
        for id in cluster.ids() {
            until("the node uses the new CA bundle", async || {
                let asked = Door::over(client.channel(cluster.node(id).place.client)).ring().await;
                if asked.is_ok() == is_admitted { Ok(()) } else { Err(format!("{:?}", asked.err())) }
            })
            .await;
        }
    };
    let rotate = async {
        certs.renew(&["node-1".to_owned()], year).unwrap();
        let read = |name| fs::read_to_string(certs.node_path(1).join(name)).unwrap();
        let renewed = Issued { certificate: read("tls.crt"), key: read("tls.key") };
        presents(&cluster, 1, &old, &renewed).await;

        trust(&both.ca, both.presenting(new.own.clone()), true).await;
        *client.lock().unwrap() = both.presenting(new.own.clone());
        // A certificate without its key changes nothing.
        fs::write(certs.node_path(1).join("tls.crt"), &issued[0].certificate).unwrap();
        logs(cluster.node(1), &["WARN", "does not match the certificate", "stay in use"]).await;
        assert!(both.get(cluster.node(1).place.http, "/healthz").await.unwrap().contains("alarm certificate_reload"));
        presents(&cluster, 1, &old, &renewed).await;
        for (id, issued) in cluster.ids().zip(&issued) {
            install(&certs.node_path(id), issued);
            presents(&cluster, id, &new, issued).await;
        }
        trust(&new.ca, both.clone(), false).await;
        stop.store(true, Ordering::Relaxed);
    };
    let (rounds, ()) = tokio::join!(load(&cluster, &client, &stop), rotate);
    assert!(rounds >= 3, "{rounds} rounds");

    // Links that are opened now use the new CA in both directions.
    fs::write(cluster.certs().join("admin/ca.crt"), &new.ca).unwrap();
    install(&cluster.certs().join("admin"), new.own.as_ref().unwrap());
    cluster.kill(3);
    cluster.start_one(3).await;
    assert!(!cluster.node(1).get("/healthz").await.unwrap().contains("alarm certificate"));
    assert!(cluster.ids().zip(&issued).all(|(id, issued)| has_no_key(&cluster.node(id).log(), issued)));
}

#[tokio::test(flavor = "multi_thread")]
async fn expiry_is_a_metric_a_report_and_an_alarm() {
    let mut cluster = Cluster::prepare_in(&["a"], Settings::default());
    let certs = cluster.use_tls();
    cluster.begin().await;
    for (days_left, is_due) in [(29, true), (31, false)] {
        let validity = Validity { from_s: now_s() - 365 * 86_400, ..Validity::days(days_left) };
        certs.renew(&["node-1".to_owned()], validity).unwrap();
        shows_metric(cluster.node(1), &format!("trefoil_tls_expiry_timestamp_seconds {}", validity.until_s)).await;
        let lifetime_s = validity.until_s - validity.from_s;
        shows_metric(cluster.node(1), &format!("trefoil_tls_lifetime_seconds {lifetime_s}")).await;
        let status = ClusterClient::new(cluster.door(1).channel()).status(StatusRequest::default()).await.unwrap();
        let report = status.into_inner().nodes.remove(0).report.unwrap();
        assert_eq!(report.certificate_expires_s, Some(validity.until_s));
        assert_eq!(report.alarms.iter().any(|alarm| alarm.name == "certificate_expiry"), is_due, "{report:?}");
    }
    logs(cluster.node(1), &["WARN", "the node's TLS certificate expires at"]).await;
}
