//! The reads of change streams.

use tonic::Code;
use trefoil_cluster::overload::Caller;
use trefoil_cluster::requests::{ReadTarget, TableView};
use trefoil_model::{Fragment, NodeId, Slice, Target, TokenRange};
use trefoil_proto::v1;
use trefoil_proto::v1::peer_operation::Op;
use trefoil_proto::v1::peer_reply::Result as PeerResult;

use super::site::Site;
use crate::coordinate::fragments::{FragmentRead, FragmentReader};
use crate::memory::Meter;

/// The number of rows that a scan including `replica` finds.
async fn scan(site: &Site, replica: u32) -> Result<usize, Code> {
    let state = site.lane.shared().cluster.load_full();
    let table = TableView::of(&state, state.schema().table_named("all", "t").unwrap().id).unwrap();
    let account = Meter::default().account(site.lane.shared().admission.memory()).clone();
    let reader = FragmentReader { lane: site.lane.clone(), caller: Caller::default(), account };

    let target = ReadTarget { target: Target::Scan(TokenRange::ALL), slices: vec![Slice::all()] };
    let read = FragmentRead { target, after: None, rows_max: 10, bytes_max: 1 << 20 };
    let pages = reader.read(&table, NodeId(replica), vec![read]).await.map_err(|error| error.status_code())?;
    Ok(pages[0].answer.fragments.iter().filter(|fragment| matches!(fragment, Fragment::Row(..))).count())
}

#[tokio::test]
async fn a_read_of_fragments_includes_its_replica_or_fails() {
    for holder in 0..2 {
        let site = Site::new().await;
        let row = PeerResult::Page(Box::new(site.page(1, 5, "only here")));
        for (peer, page) in [(holder, row), (1 - holder, PeerResult::Page(Box::default()))] {
            site.peers[peer].does(move |op| match op {
                Op::Read(_) => Some(page.clone()),
                _ => Some(PeerResult::Acknowledged(v1::Acknowledged {})),
            });
        }

        assert_eq!(scan(&site, holder as u32 + 2).await, Ok(1));
        assert_eq!(scan(&site, 9).await, Err(Code::Unavailable));
        assert_eq!(site.lane.shared().admission.requests(), 0);
    }
}
