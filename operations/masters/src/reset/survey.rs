//! Asks the former masters of a cluster, at their peer ports, which cluster they are in and whether it has a quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use file_util::atomic_file::write_private;
use futures::future::join_all;
use raft_store::{MemberSurvey, PeerTls, Tcp};

use crate::directory::{Command, MasterDirectory, Plan, Surroundings, plan};
use crate::keys::{Bundle, Credential};
use crate::member::{PROBE_TIMEOUT, socket_address};

/// How often the masters are asked while some respond and none has a quorum, and the pause between. Together they outlast an election.
const ROUNDS: usize = 3;
const PAUSE: Duration = Duration::from_secs(1);

/// The responses of the former masters.
#[derive(Default)]
pub struct Survey {
    /// The id of the cluster at each peer URL that has responded.
    pub clusters: BTreeMap<String, u64>,
    with_quorum: BTreeSet<u64>,
    /// Whether nobody could be asked, because the members' CA is lost. The former masters would reject a notice too.
    lacks_ca: bool,
}

impl Survey {
    /// Asks the former masters that concern `command`, and plans it. It blocks like [`Self::take`].
    pub fn and_plan(
        directory: &MasterDirectory,
        command: Command<'_>,
        keys: &Bundle,
        has_address: fn(IpAddr) -> bool,
    ) -> Result<(Plan, Self)> {
        let survey = Self::take(&directory.path, keys, command.peer_urls(directory))?;
        let around = Surroundings { quorums: &survey.quorums(), has_address: &has_address };
        Ok((plan(directory, command, around)?, survey))
    }

    /// Returns the id of the cluster at each peer URL where one has a quorum.
    pub fn quorums(&self) -> BTreeMap<String, u64> {
        let mut clusters = self.clusters.clone();
        clusters.retain(|_, cluster| self.with_quorum.contains(cluster));
        clusters
    }

    /// Says what `plan` means for each former master, other than a silent one at this machine's address.
    pub fn describe(&self, plan: &Plan, has_address: fn(IpAddr) -> bool) -> Vec<String> {
        let Some(ended) = plan.succession().filter(|ended| !ended.clusters.is_empty()) else {
            return Vec::new();
        };
        let mut urls = ended.peer_urls.clone();
        urls.retain(|url| !socket_address(url).is_some_and(|address| has_address(address.ip())));
        if self.lacks_ca && !urls.is_empty() {
            return vec![format!("This master has lost {}, so stop the other masters yourself.", Credential::PeerCa)];
        }
        urls.extend(self.clusters.keys().cloned());
        let describe = |url: String| match self.clusters.get(&url) {
            None => format!("The master at {url} does not respond: it will be stopped as soon as it does."),
            Some(cluster) if ended.clusters.contains(cluster) && ended.peer_urls.contains(&url) => {
                format!("The master at {url} responds: it will be stopped, unless it is a witness.")
            }
            Some(_) => format!("The master at {url} responds: it will NOT be stopped, so stop it yourself."),
        };
        urls.into_iter().map(describe).collect()
    }

    /// Asks at `urls`, and at those of the members that the responses name. It calls with the members' CA in `keys`, so it reaches exactly
    /// the masters that would accept this one's notice. It blocks, and must run in a blocking thread of the runtime.
    pub fn take(server: &Path, keys: &Bundle, urls: BTreeSet<String>) -> Result<Self> {
        let Some(ca) = keys.authority(Credential::PeerCa) else {
            return Ok(Self { lacks_ca: true, ..Self::default() });
        };
        if urls.is_empty() {
            return Ok(Self::default());
        }
        let (client, folder) = (pki::shared_keys::peer_client(&ca)?, tempfile::tempdir_in(server)?);
        let file = |name: &str, text: &str| {
            let path = folder.path().join(name);
            write_private(&path, text).map(|()| Some(path))
        };
        let tcp = Tcp::new(PeerTls {
            cert_file: file("client.crt", &client.certificate)?,
            key_file: file("client.key", &client.key)?,
            trusted_ca_file: file("ca.crt", &ca.certificate)?,
            client_cert_auth: true,
        });
        Ok(tokio::runtime::Handle::current().block_on(Self::ask(&tcp, urls)))
    }

    async fn ask(tcp: &Tcp, mut urls: BTreeSet<String>) -> Self {
        let (mut survey, mut committed) = (Self::default(), BTreeMap::new());
        for round in 0..ROUNDS {
            if round > 0 {
                tokio::time::sleep(PAUSE).await;
            }
            let ask = async |url: String| Some((raft_store::survey(tcp, &url, PROBE_TIMEOUT).await?, url));
            for (member, url) in join_all(urls.clone().into_iter().map(ask)).await.into_iter().flatten() {
                let MemberSurvey { cluster_id, peer_urls, leads_quorum, committed: index } = member;
                // A follower shows a quorum by its progress, also where its leader cannot be reached from here.
                let has_progressed = index.is_some_and(|index| *committed.entry(url.clone()).or_insert(index) < index);
                survey.with_quorum.extend((leads_quorum || has_progressed).then_some(cluster_id));
                survey.clusters.insert(url, cluster_id);
                urls.extend(peer_urls);
            }
            if survey.clusters.values().all(|cluster| survey.with_quorum.contains(cluster)) {
                break;
            }
        }
        survey
    }
}
