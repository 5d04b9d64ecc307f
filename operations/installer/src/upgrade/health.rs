//! The cluster's machines and their health, as any version's API reports them.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use admin::cluster::ClusterAccess;
use admin::{member, status};
use anyhow::{Context, Result, bail, ensure};
use api_machinery::ObjectExt;
use futures::future::{join_all, select_ok, try_join_all};
use health::Problem;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::{ListParams, Request};
use kube::{Api, Client, ResourceExt};
use machine::service::Service;
use masters::redundancy::Redundancy;
use masters::socket_address;
use serde_json::Value;

/// The time after which a master that does not respond counts as not serving.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Machine {
    pub name: String,
    pub address: IpAddr,
    /// Whether this is the machine on which the command runs.
    pub is_local: bool,
    pub service: Service,
    pub leads: bool,
    pub has_node: bool,
    /// The URL at which the machine serves etcd's client API, if it is a master that does.
    pub store_url: Option<String>,
}

impl Machine {
    /// Returns whether this machine runs a store member that counts towards the quorum, as masters and witnesses do.
    pub fn votes(&self) -> bool {
        self.service != Service::AGENT
    }

    /// Returns this machine, as far as it is known without the API.
    pub fn local(service: Service) -> Result<Self> {
        Ok(Self {
            name: machine::node_name()?,
            address: Ipv4Addr::LOCALHOST.into(),
            is_local: true,
            service,
            leads: false,
            has_node: false,
            store_url: None,
        })
    }

    fn of_witness(member: member::Member) -> Result<Self> {
        let address = member.peer_urls.iter().find_map(|url| socket_address(url));
        let address = address.context("the witness has no address")?.ip();
        Ok(Self {
            address,
            is_local: machine::has_address(address),
            name: member.name,
            service: Service::WITNESS,
            leads: false,
            has_node: false,
            store_url: None,
        })
    }
}

pub struct Cluster {
    /// The cluster's machines: masters first, and each kind sorted by name.
    pub machines: Vec<Machine>,
    masters: Vec<(String, Client)>,
    /// The error that names a master which had no heartbeat when the machines were found, if there was one.
    pub down: Option<String>,
}

impl Cluster {
    /// Finds the cluster's machines, except for the nodes in `skipped` and the nodes that run a kubelet.
    pub async fn find(args: &ClusterAccess, skipped: &[String]) -> Result<Self> {
        let client = args.client().await?;
        let mut members = member::list(&client).await?.members;
        members.sort_by(|a, b| (a.witness, &a.name).cmp(&(b.witness, &b.name)));
        let mut nodes = status::nodes(&client).await?;
        for name in skipped {
            let is_known =
                members.iter().any(|member| member.name == *name) || nodes.iter().any(|node| node.name_any() == *name);
            ensure!(is_known, "--skip: the cluster has no machine {name:?}");
        }
        nodes.retain(|node| runs_xebec(node) && !skipped.contains(&node.name_any()));
        let (mut machines, mut masters) = (Vec::new(), Vec::new());
        let down = members.iter().find(|member| !member.witness && member.api_url.is_none()).map(|member| {
            format!(
                "the master {} is down: start it, or if it is lost for good, run `xebec member remove {}`",
                member.name, member.id
            )
        });
        let usual_port = match members.iter().find_map(|member| socket_address(member.api_url.as_deref()?)) {
            Some(api) => api.port(),
            None => args.port().await?,
        };
        for member in members {
            if member.witness {
                machines.push(Machine::of_witness(member)?);
                continue;
            }
            let api = api_address(&member, usual_port)?;
            masters.push((member.name.clone(), args.client_of(&format!("https://{api}")).await?));
            let address = api.ip();
            machines.push(Machine {
                address,
                is_local: machine::has_address(address),
                service: Service::SERVER,
                leads: member.leads,
                has_node: nodes.extract_if(.., |node| node.name_any() == member.name).count() > 0,
                store_url: member.client_urls.into_iter().next(),
                name: member.name,
            });
        }
        for node in nodes {
            let name = node.name_any();
            let address = address_of(&node).with_context(|| format!("the node {name} has no InternalIP"))?;
            machines.push(Machine {
                address,
                is_local: machine::has_address(address),
                name,
                service: Service::AGENT,
                leads: false,
                has_node: true,
                store_url: None,
            });
        }
        Ok(Self { machines, masters, down })
    }

    /// Returns whether `name` is a master that does not serve now.
    pub async fn is_failing_master(&self, name: &str) -> bool {
        match self.masters.iter().find(|(master, _)| master == name) {
            Some((_, client)) => serves_soon(client).await.is_err(),
            None => false,
        }
    }

    /// Returns a client of a master that is serving now.
    pub async fn client(&self) -> Result<Client> {
        let asked = self
            .masters
            .iter()
            .map(|(_, client)| Box::pin(async move { serves(client).await.map(|()| client.clone()) }));
        Ok(select_ok(asked).await?.0)
    }

    /// Checks that the masters whose names `which` accepts are voting members of the store and serve up-to-date data. If `which` accepts
    /// the witness's name, the witness must have caught up too.
    pub async fn masters_serve(&self, which: impl Fn(&str) -> bool) -> Result<()> {
        let voters = || self.machines.iter().filter(|machine| machine.votes());
        if let Some(witness) = voters().find(|one| one.service == Service::WITNESS && which(&one.name)) {
            let members = member::list(&self.client().await?).await?.members;
            let is_well = |member: &member::Member| member.problems.as_ref().is_some_and(Vec::is_empty);
            ensure!(members.iter().any(is_well), "the witness {} is not healthy: see `xebec status`", witness.name);
        }
        let asked = self.masters.iter().filter(|(name, _)| which(name)).map(async |(name, client)| {
            serves(client).await.with_context(|| format!("the master {name}"))?;
            let member::Members { members, own } = member::list(client).await?;
            if let Some((who, problem)) = own.redundancy.and_then(|view| first_problem(view, &which)) {
                bail!("{who}: {problem}");
            }
            let is_whole = members.len() == voters().count() && members.iter().all(|member| member.votes);
            ensure!(is_whole, "a master is joining or leaving");
            let is_announced = members.iter().any(|member| member.name == *name && member.api_url.is_some());
            ensure!(is_announced, "the master {name} has no heartbeat");
            Ok(())
        });
        try_join_all(asked).await.map(drop)
    }

    /// Fails if the other voters cannot stand in for the running voter `name` while it restarts. A cluster of one or two voters never can,
    /// so there it is enough that all others serve.
    pub async fn check_quorum_without(&self, name: &str) -> Result<()> {
        let voters = self.machines.iter().filter(|machine| machine.votes()).count();
        let others = self.masters.iter().filter(|(master, _)| master != name);
        let mut serving = join_all(others.map(|(_, client)| serves_soon(client))).await.into_iter().flatten().count();
        let members = member::list(&self.client().await?).await?.members;
        let is_well = |member: &&member::Member| member.problems.as_ref().is_some_and(Vec::is_empty);
        serving += members.iter().filter(|member| member.witness && member.name != name).filter(is_well).count();
        ensure!(
            keeps_quorum(serving, voters),
            "restarting {name} would break quorum, because only {serving} of the {} other voters serve",
            voters - 1
        );
        Ok(())
    }

    /// Fails if the cluster has three or more voters, and is known to need the machine `name` for its writes.
    pub async fn check_spare(&self, name: &str) -> Result<()> {
        let view = member::list(&self.client().await?).await?.own.redundancy.unwrap_or_default();
        match view.needed.iter().find(|who| view.voters > 2 && who.split_once(' ').is_some_and(|(_, its)| its == name))
        {
            Some(who) => {
                bail!("restarting the {who} would stop all writes; solve the problems that `xebec status` reports")
            }
            None => Ok(()),
        }
    }

    /// Fails unless the machines that `which` selects by name are healthy: their masters must serve the API, and their nodes must be Ready.
    pub async fn are_healthy(&self, which: impl Fn(&str) -> bool) -> Result<()> {
        self.masters_serve(&which).await?;
        for node in status::nodes(&self.client().await?).await? {
            let name = node.name_any();
            let counts = which(&name) && self.machines.iter().any(|machine| machine.has_node && machine.name == name);
            ensure!(!counts || corev1_helpers::is_node_ready(&node), "the node {name} is not Ready");
        }
        Ok(())
    }

    /// Returns the time of the last heartbeat of a node's agent.
    pub async fn heartbeat(&self, node: &str) -> Result<Option<MicroTime>> {
        let leases = Api::<Lease>::namespaced(self.client().await?, "kube-node-lease");
        Ok(leases.get_opt(node).await?.and_then(|lease| lease.spec?.renew_time))
    }

    /// The pods of a node that are meant to keep running.
    pub async fn pods(&self, node: &str) -> Result<Vec<PodState>> {
        let of_node = ListParams::default().fields(&format!("spec.nodeName={node}"));
        // Untyped: a reader of the type `Pod` adds most of a megabyte to the binary.
        let request = Request::new("/api/v1/pods").list(&of_node)?;
        let pods: Value = self.client().await?.request(request).await?;
        Ok(pods.list(&["items"]).iter().filter_map(PodState::of).collect())
    }
}

/// Returns whether one of `voters` may restart while `others_serving` of the others serve.
fn keeps_quorum(others_serving: usize, voters: usize) -> bool {
    others_serving > voters / 2 || others_serving + 1 == voters
}

/// Returns the address of a master's API inside the cluster. That is the address of its store member, because the advertised one may be a
/// NAT gateway's. A master that is down is assumed to use the port `usual_port`.
fn api_address(member: &member::Member, usual_port: u16) -> Result<SocketAddr> {
    let advertised = member.api_url.as_deref().and_then(socket_address);
    let peer = member.peer_urls.iter().find_map(|url| socket_address(url));
    let address = peer.or(advertised).with_context(|| format!("the master {} has no address", member.name))?;
    Ok(SocketAddr::new(address.ip(), advertised.map_or(usual_port, |api| api.port())))
}

/// Returns the first problem of a master or witness whose name `which` accepts, together with the text that names that member. Problems of
/// the masters as a whole, such as there being only two voters, are ignored, because they do not prevent an upgrade.
fn first_problem(view: Redundancy, which: impl Fn(&str) -> bool) -> Option<(String, Problem)> {
    let is_meant = |who: &str| who.split_once(' ').is_some_and(|(_, name)| which(name));
    view.problems.into_iter().find(|(who, _)| is_meant(who))
}

/// Checks that a master serves a list request, which it does only once it has caught up with the leader.
async fn serves(client: &Client) -> Result<()> {
    status::api(client).await?;
    Api::<Node>::all(client.clone()).list(&ListParams::default().limit(1)).await?;
    Ok(())
}

async fn serves_soon(client: &Client) -> Result<()> {
    tokio::time::timeout(PROBE_TIMEOUT, serves(client)).await?
}

fn runs_xebec(node: &Node) -> bool {
    let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    info.is_some_and(|info| info.kubelet_version.contains("+xebec"))
}

/// Returns the Node's IP address. It is parsed, because the node writes it itself and it goes into a command line.
fn address_of(node: &Node) -> Option<IpAddr> {
    let mut addresses = node.status.as_ref()?.addresses.as_ref()?.iter();
    addresses.find(|address| address.type_ == "InternalIP")?.address.parse().ok()
}

pub struct PodState {
    uid: String,
    name: String,
    is_ready: bool,
    restarts: i64,
}

impl PodState {
    fn of(pod: &Value) -> Option<Self> {
        let goes_on = !pod.is_being_deleted() && pod.text(&["spec", "restartPolicy"]) == "Always";
        let containers = pod.list(&["status", "containerStatuses"]);
        goes_on.then(|| Self {
            uid: pod.uid().to_owned(),
            name: format!("{}/{}", pod.namespace(), pod.name()),
            is_ready: !containers.is_empty() && containers.iter().all(|container| container.flag(&["ready"])),
            restarts: containers.iter().filter_map(|container| container.number(&["restartCount"])).sum(),
        })
    }
}

/// Checks that an upgrade has not disturbed any pod. Fails if a pod that was ready `before` is no longer ready, or if one of its containers
/// has restarted. Pods that no longer exist are ignored.
pub fn unharmed(before: &[PodState], now: &[PodState]) -> Result<()> {
    for was in before.iter().filter(|was| was.is_ready) {
        if let Some(is) = now.iter().find(|is| is.uid == was.uid) {
            ensure!(is.restarts == was.restarts, "a container of the pod {} has restarted", is.name);
            ensure!(is.is_ready, "the pod {} is no longer ready", is.name);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upgrade_is_halted_only_by_a_problem_of_a_member_that_is_not_being_restarted() {
        for (who, stops) in [("master a", true), ("witness w", true), ("master restarting", false), ("masters", false)]
        {
            let problem = Problem { check: String::new(), cause: String::new(), fix: String::new() };
            let view = Redundancy { problems: vec![(who.to_owned(), problem)], ..Redundancy::default() };
            assert_eq!(first_problem(view, |name| name != "restarting").is_some(), stops, "{who}");
        }
    }

    #[test]
    fn running_voter_is_restarted_only_if_the_others_keep_the_quorum_or_all_serve() {
        for (others_serving, voters, may_restart) in
            [(0, 1, true), (1, 2, true), (0, 2, false), (2, 3, true), (1, 3, false), (3, 5, true), (2, 5, false)]
        {
            assert_eq!(keeps_quorum(others_serving, voters), may_restart, "{others_serving} of {voters}");
        }
    }

    #[test]
    fn upgrade_check_fails_only_if_previously_ready_pods_are_disrupted() {
        let pod = |(uid, is_ready, restarts): (&str, bool, i64)| {
            [PodState { uid: uid.into(), name: String::new(), is_ready, restarts }]
        };
        for (before, now, is_well) in [
            (("a", true, 1), ("a", true, 1), true),
            (("a", true, 1), ("a", true, 2), false),
            (("a", true, 1), ("a", false, 1), false),
            (("a", false, 1), ("a", false, 2), true),
            (("a", true, 1), ("b", false, 0), true),
        ] {
            assert_eq!(unharmed(&pod(before), &pod(now)).is_ok(), is_well, "{before:?} {now:?}");
        }
    }
}
