//! Decides whether a master or a witness may join the cluster, for a real join and for a dry run.

use std::path::Path;

use api_machinery::Status;
use raft_store::{Member, Store};

use crate::endpoint::{refused, status};
use crate::join::JoinRequest;
use crate::member::{peer_url, runs};
use crate::{json_key, kubernetes_version, node_name, settings, witness};

/// The prefix of the keys that hold, for each name, the peer URL of the last machine that has joined under it.
const NAMES: &str = "/xebec/joined-names/";

/// How a joining machine becomes a member of the store.
pub(crate) enum Admission {
    New,
    /// The machine is already a member, because an earlier, interrupted join added it.
    Resumed,
    /// The joining machine replaces the member with this id. That member was never a voter, so nothing is lost.
    Replacing(u64),
}

/// Refuses a master whose settings, version or Node do not suit the cluster. `server` is the path of `DATA_DIR/server`.
pub(crate) async fn check_master(
    store: &Store,
    server: &Path,
    master: &JoinRequest,
    node_key: Option<&str>,
) -> Result<(), Status> {
    if master.name.is_empty() {
        return Err(Status::bad_request("a master needs a name"));
    }
    settings::check_join(&master.settings, server).map_err(|error| refused(error.to_string()))?;
    kubernetes_version::check_join(store, &master.settings).await?;
    node_name::check(store, &master.name, node_key).await
}

/// Checks whether the master that the request `master` describes could join the cluster, without adding it. Fails with the error that the
/// real join would give.
pub(crate) async fn dry_run_master(
    store: &Store,
    server: &Path,
    master: &JoinRequest,
    node_key: Option<&str>,
) -> Result<(), Status> {
    check_master(store, server, master, node_key).await?;
    let members = store.members(true).await.map_err(status)?;
    admit(store, &members, &master.name, &master.peer_url, false).await?;
    Ok(())
}

/// Checks whether this witness could join the cluster, without adding it. Fails with the error that the real join would give.
pub(crate) async fn dry_run_witness(store: &Store, witness: &witness::JoinRequest) -> Result<(), Status> {
    let members = store.members(true).await.map_err(status)?;
    let url = peer_url(witness.address.ip(), witness.address.port());
    admit(store, &members, &witness.name, &url, true).await?;
    Ok(())
}

/// Decides whether a machine with this name and peer URL may become a member of the store, whose current members are `members`. It changes
/// nothing.
pub(crate) async fn admit(
    store: &Store,
    members: &[Member],
    name: &str,
    url: &str,
    is_witness: bool,
) -> Result<Admission, Status> {
    let own = store.status().member_id;
    if members.iter().any(|member| member.id == own && member.peer_urls.is_empty()) {
        return Err(refused("this master accepts no peers: it runs with --store-peer-port 0"));
    }
    let at_url = |member: &&Member| member.peer_urls.iter().any(|its| its == url);
    let held = members.iter().find(at_url);
    let held = held.or_else(|| members.iter().find(|member| member.name == name));
    let witness = members.iter().find(|member| store.is_witness(member.id));
    if let Some(witness) = witness {
        let resumes = is_witness && witness.name.is_empty() && at_url(&witness);
        if resumes {
            return Ok(Admission::Resumed);
        }
        if is_witness || held.is_some_and(|held| held.id == witness.id) {
            return Err(refused(format!(
                "there is a witness {:?} already, at {}; to replace it, first run `xebec member remove {:x}`",
                witness.name,
                witness.peer_urls.join(", "),
                witness.id
            )));
        }
    }
    match held {
        None => Ok(Admission::New),
        Some(_) if is_witness => Err(refused("a master has this name or address: choose another")),
        Some(member) if member.name.is_empty() => Ok(Admission::Resumed),
        Some(member) if runs(member).await => Err(refused(format!(
            "a master {:?} runs at {}: give this one another name and address, or remove that one first with \
             `xebec member remove {:x}`",
            member.name,
            member.peer_urls.join(", "),
            member.id
        ))),
        Some(member) if store.has_vote(member.id) => Err(refused(format!(
            "there is a master {:?} already, at {}; if its data is lost, remove it first with `xebec member remove \
             {:x}`",
            member.name,
            member.peer_urls.join(", "),
            member.id
        ))),
        Some(member) => Ok(Admission::Replacing(member.id)),
    }
}

/// Gives `name` to the new member at `url`, and returns all members. A member has no name in the store until it has started, so of two that
/// join under one name at once, only this tells the second. That one is removed again.
pub(crate) async fn claim_name(store: &Store, name: &str, url: &str) -> Result<Vec<Member>, Status> {
    let key = bytes::Bytes::from(format!("{NAMES}{name}"));
    loop {
        let claim = json_key::get::<String>(store, key.clone())
            .await
            .map_err(|error| Status::service_unavailable(error.to_string()))?;
        let (revision, holder) = claim.unwrap_or_default();
        let members = store.members(true).await.map_err(status)?;
        let is_at = |member: &Member, url: &str| member.peer_urls.iter().any(|its| its == url);
        let has_name = |member: &&Member| member.name == name || (member.name.is_empty() && is_at(member, &holder));
        if let Some(other) = members.iter().filter(has_name).find(|member| !is_at(member, url)) {
            if let Some(own) = members.iter().find(|member| is_at(member, url)) {
                store.member_remove(own.id).await.map_err(status)?;
            }
            return Err(refused(format!(
                "the machine at {} has joined as {name:?}: give this one another name, or first run `xebec member remove {:x}`",
                other.peer_urls.join(", "),
                other.id
            )));
        }
        if holder == url || json_key::put(store, key.clone(), revision, &url).await.map_err(status)? {
            return Ok(members);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn witness_cannot_take_the_place_of_a_master_that_has_not_started() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(raft_store::Config::new(dir.path())).await.unwrap();
        let url = "https://127.0.0.1:2380";
        let members = [Member { peer_urls: vec![url.to_owned()], ..Member::default() }];
        assert!(matches!(admit(&store, &members, "b", url, false).await, Ok(Admission::Resumed)));
        let witness = admit(&store, &members, "b", url, true).await;
        assert!(witness.is_err_and(|status| status.message.contains("a master has this name or address")));
        store.shutdown().await;
    }
}
