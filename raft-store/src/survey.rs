//! Asks a member, from outside its cluster, which cluster that is and whether it has a quorum. It uses only calls that every member since
//! version 0.4 answers, and changes nothing.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use crate::PeerNetwork;
use crate::metrics::PeerMetrics;
use crate::peer::{Connection, Hello, Kind, LocalMember, introduce};
use crate::raft::ClusterInfo;
use crate::raft::query::{Query, Report};

/// The member id under which an outsider calls, because a caller without one may ask only who the members are.
const OUTSIDER: u64 = u64::MAX;

/// What a member has told an outsider.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberSurvey {
    pub cluster_id: u64,
    /// The peer URLs of all members of its cluster.
    pub peer_urls: Vec<String>,
    /// Whether it leads, applies its log, and a majority has just confirmed it as the leader.
    pub leads_quorum: bool,
    /// The index of its last committed entry, if it applies its log. It grows only while the cluster has a quorum.
    pub committed: Option<u64>,
}

/// Asks the member at the peer URL `url`. Returns `None` if none responds. Each of the two steps may take the time `limit`.
pub async fn survey(network: &dyn PeerNetwork, url: &str, limit: Duration) -> Option<MemberSurvey> {
    let info = introduce(network, url, Kind::Members, limit).await.ok()?;
    let info: ClusterInfo = serde_json::from_slice(&info).ok()?;
    let mut found = MemberSurvey {
        cluster_id: info.cluster,
        peer_urls: info.members.iter().flat_map(|(_, member)| member.peer_urls.clone()).collect(),
        leads_quorum: false,
        committed: None,
    };
    let ask = async {
        let (id, _) = info.members.iter().find(|(_, member)| member.peer_urls.iter().any(|its| its == url))?;
        let hello = Hello::to_member(LocalMember { cluster: info.cluster, member: OUTSIDER, incarnation: 0 }, *id, 0);
        let (stream, runtime) = (network.dial(url).await.ok()?, tokio::runtime::Handle::current());
        let connection = Connection::open(stream, &hello, &runtime, limit, PeerMetrics::default()).await.ok()?;
        let report: Report = Query::Report.ask(&connection, limit).await.ok()?;
        if !report.stalled {
            found.committed = Some(report.committed);
            found.leads_quorum = connection.start(Kind::ReadIndex, Bytes::new()).ok()?.await.is_ok();
        }
        Some(())
    };
    // A leader without a quorum does not respond to the last call.
    let _ = timeout(limit, ask).await;
    Some(found)
}
