//! Tracks the claims that the pods on each node use, and the nodes' VolumeAttachments.

use std::collections::HashMap;
use std::sync::Arc;

use api_client::ObjectKey;
use k8s_openapi::api::storage::v1::VolumeAttachment;

/// The number of pods that use each claim.
pub type Users = HashMap<ObjectKey, usize>;

/// For each node, the PersistentVolumeClaims that its pods use and its VolumeAttachments.
#[derive(Debug, Default)]
pub struct InUse {
    users: Users,
    /// The number of pods that use each claim, per node.
    by_node: HashMap<String, Users>,
    /// The VolumeAttachments, by node and name.
    attachments: HashMap<String, HashMap<String, Arc<VolumeAttachment>>>,
}

impl InUse {
    pub fn add(&mut self, claims: Vec<ObjectKey>, node: &str) {
        if claims.is_empty() {
            return;
        }
        let of_node = self.by_node.entry(node.to_owned()).or_default();
        for claim in claims {
            *of_node.entry(claim.clone()).or_default() += 1;
            *self.users.entry(claim).or_default() += 1;
        }
    }

    pub fn remove(&mut self, claims: Vec<ObjectKey>, node: &str) {
        let Some(of_node) = self.by_node.get_mut(node).filter(|_| !claims.is_empty()) else {
            return;
        };
        for claim in claims {
            one_less(of_node, &claim);
            one_less(&mut self.users, &claim);
        }
        if of_node.is_empty() {
            self.by_node.remove(node);
        }
    }

    /// Returns the number of assigned pods that use the claim.
    pub fn users(&self, claim: &ObjectKey) -> usize {
        self.users.get(claim).copied().unwrap_or_default()
    }

    /// Returns the key of each claim that pods on `node` use, with the number of pods that use it.
    pub fn on_node(&self, node: &str) -> impl Iterator<Item = (&ObjectKey, usize)> {
        let claims = self.by_node.get(node).into_iter().flatten();
        claims.map(|(claim, users)| (claim, *users))
    }

    pub fn attachments(&self, node: &str) -> impl Iterator<Item = &Arc<VolumeAttachment>> {
        let attachments = self.attachments.get(node);
        attachments.into_iter().flat_map(HashMap::values)
    }

    pub fn attach(&mut self, attachment: &Arc<VolumeAttachment>) {
        let to_node = self.attachments.entry(attachment.spec.node_name.clone());
        to_node.or_default().insert(name_of(attachment).to_owned(), attachment.clone());
    }

    pub fn detach(&mut self, attachment: &VolumeAttachment) {
        let node = &attachment.spec.node_name;
        if let Some(to_node) = self.attachments.get_mut(node) {
            to_node.remove(name_of(attachment));
            if to_node.is_empty() {
                self.attachments.remove(node);
            }
        }
    }
}

fn one_less(users: &mut Users, claim: &ObjectKey) {
    if let Some(count) = users.get_mut(claim) {
        *count -= 1;
        if *count == 0 {
            users.remove(claim);
        }
    }
}

fn name_of(attachment: &VolumeAttachment) -> &str {
    attachment.metadata.name.as_deref().unwrap_or_default()
}
