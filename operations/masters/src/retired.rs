//! Warns whoever retires a master as in k3s, where deleting a server's Node also removes its member of the store.
//!
//! Here only `xebec member remove` takes a vote away. A master's Node is also deleted while the machine is being repaired, and the
//! permission to delete Nodes must not be one to remove voters.

use raft_store::{Member, Store};

use crate::node_name;

fn voting_masters(store: &Store) -> Vec<Member> {
    let mut members = store.status().members;
    members.retain(|member| store.has_vote(member.id) && !store.is_witness(member.id));
    members
}

/// Returns the warning for the deletion of the Node `name`, if that is one of several masters.
pub(crate) fn deletion_warning(store: &Store, name: &str) -> Option<String> {
    let masters = voting_masters(store);
    (masters.len() > 1 && masters.iter().any(|master| master.name == name)).then(|| {
        format!(
            "the master {name} still votes in the datastore; if it leaves for good, run `xebec member remove {name}`"
        )
    })
}

/// Returns the warning for a machine that joins while a voter is silent and has no Node.
pub(crate) async fn join_warning(store: &Store) -> Option<String> {
    let health = store.health().members;
    for Member { id, name, .. } in voting_masters(store) {
        let is_silent = health.iter().any(|member| member.id == id && !member.responds);
        if is_silent && matches!(node_name::find(store, &name).await, Ok(None)) {
            return Some(format!(
                "the master {name} does not respond and has no Node, but still votes; if it has left for good, run `xebec member remove \
                 {name}` on another master"
            ));
        }
    }
    None
}
