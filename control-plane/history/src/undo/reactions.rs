//! Finds the follow-up changes that Helm or Xebec's own controllers made in reaction to a change, where no owner reference links them to
//! that change.

use std::ops::Range;

use api_machinery::{ObjectExt, Status};
use api_server::Host;
use serde_json::Value;

use super::targets::{Cause, Goal, Target};
use crate::api::{Action, Change};
use crate::journal::{self, CLAIMS, Entry};

pub(super) const STATEFUL_SETS: (&str, &str) = ("apps", "statefulsets");
pub(super) const HELM_CHARTS: (&str, &str) = ("helm.cattle.io", "helmcharts");
/// The prefix of the Secrets and ConfigMaps in which Helm records releases.
const RELEASE_RECORD: &str = "sh.helm.release.v1.";

/// If the change deleted a HelmChart, returns the user name of the service account under which Helm uninstalls the chart's release.
pub(super) fn helm_user(change: &Change) -> Option<String> {
    (change.group_resource() == HELM_CHARTS && change.action == Action::Delete)
        .then(|| format!("system:serviceaccount:{}:helm-{}", change.namespace, change.name))
}

fn is_of_helm_chart(entry: &Entry) -> bool {
    entry.change.group_resource() == HELM_CHARTS
}

/// Returns whether a journal entry may mark the start or the end of a Helm release's uninstallation. That holds for changes to HelmCharts
/// and to Helm's release records.
pub(super) fn concerns_releases(entry: &Entry) -> bool {
    is_of_helm_chart(entry) || entry.change.name.starts_with(RELEASE_RECORD)
}

/// Returns the journal entries of the writes that Helm made after the `deletion` of a HelmChart, up to the next HelmChart with the same
/// name. `related` must be sorted.
pub(super) async fn uninstallation<'a>(
    host: &dyn Host,
    deletion: &Entry,
    related: &'a [Entry],
) -> Result<Vec<&'a Entry>, Status> {
    let chart = &deletion.change;
    let Some(user) = helm_user(chart) else {
        return Ok(Vec::new());
    };
    let is_successor = |entry: &Entry| {
        let change = &entry.change;
        is_of_helm_chart(entry) && (&change.namespace, &change.name) == (&chart.namespace, &chart.name)
    };
    let later = related.iter().filter(|entry| entry.change.id > chart.id);
    let later = later.take_while(|entry| !is_successor(entry));
    let (mut writes, others): (Vec<_>, _) = later.partition(|entry| entry.change.user == user);
    if let Some(states) = journal::states(host.store(), deletion).await? {
        let namespace = match states.before.text(&["spec", "targetNamespace"]) {
            "" => &chart.namespace,
            target => target,
        };
        writes.extend(uninstalled_by_hand(host, namespace, &chart.name, others).await?);
    }
    Ok(writes)
}

/// Returns the journal entries that a manual `helm uninstall` of `release` wrote. A Helm release that has data must be uninstalled by hand,
/// and the deletion of its HelmChart waits until it is. `entries` must be sorted.
async fn uninstalled_by_hand<'a>(
    host: &dyn Host,
    namespace: &str,
    release: &str,
    mut entries: Vec<&'a Entry>,
) -> Result<Vec<&'a Entry>, Status> {
    let prefix = format!("{RELEASE_RECORD}{release}.v");
    let is_record = |change: &Change| {
        let revision = change.name.strip_prefix(&prefix);
        change.namespace == namespace && revision.is_some_and(|text| text.parse::<u64>().is_ok())
    };
    let records = entries.iter().map(|entry| &entry.change).filter(|one| is_record(one));
    // A new record begins an upgrade or a new installation.
    let records = records.take_while(|one| one.action != Action::Create);
    let Some(last) = records.filter(|one| one.action == Action::Delete).last().cloned() else {
        return Ok(Vec::new());
    };
    entries.retain(|entry| entry.change.id <= last.id && entry.change.user == last.user);
    let mut writes = Vec::new();
    for entry in entries {
        let change = &entry.change;
        if is_record(change) {
            writes.push(entry);
        } else if change.action == Action::Delete
            && let Some(states) = journal::states(host.store(), entry).await?
            && states.before.annotation("meta.helm.sh/release-name") == Some(release)
            && states.before.annotation("meta.helm.sh/release-namespace") == Some(namespace)
        {
            writes.push(entry);
        }
    }
    Ok(writes)
}

/// Returns the journal entries of the updates with which Helm marked a release as uninstalled in its release record, just before it deleted
/// that record. `deletion` is the entry of that deletion. `related` must be sorted.
pub(super) async fn uninstall_marks<'a>(
    host: &dyn Host,
    deletion: &Entry,
    related: &'a [Entry],
) -> Result<Vec<&'a Entry>, Status> {
    let (record, mut marks) = (&deletion.change, Vec::new());
    if record.action != Action::Delete || !record.name.starts_with(RELEASE_RECORD) {
        return Ok(marks);
    }
    let is_earlier = |entry: &&Entry| entry.change.uid == record.uid && entry.change.id < record.id;
    let earlier = related.iter().rev().filter(is_earlier);
    for update in earlier.take_while(|entry| entry.change.action == Action::Update) {
        let states = journal::states(host.store(), update).await?;
        let status = states.as_ref().map(|states| states.after.text(&["metadata", "labels", "status"]));
        if !matches!(status, Some("uninstalling" | "uninstalled")) {
            break;
        }
        marks.push(update);
    }
    Ok(marks)
}

pub(super) fn may_be_scale_down(change: &Change) -> bool {
    change.group_resource() == STATEFUL_SETS && change.action == Action::Update
}

/// An update that scales down a StatefulSet whose claim retention policy is `whenScaled: Delete`. Such an update causes the claims of the
/// removed pods to be deleted.
pub(super) struct ScaleDown<'a> {
    update: &'a Entry,
    /// The StatefulSet after the update.
    set: Value,
    before: Range<i64>,
}

pub(super) fn ordinals(set: &Value) -> Range<i64> {
    let start = set.number(&["spec", "ordinals", "start"]).unwrap_or(0);
    start..start + set.number(&["spec", "replicas"]).unwrap_or(1)
}

pub(super) fn deletes_claims_when_scaled(set: &Value) -> bool {
    set.text(&["spec", "persistentVolumeClaimRetentionPolicy", "whenScaled"]) == "Delete"
}

/// Returns the ordinal of the StatefulSet's pod to which the claim of this name belongs, if it belongs to one.
pub(super) fn claim_ordinal(set: &Value, claim: &str) -> Option<i64> {
    let mut templates = set.list(&["spec", "volumeClaimTemplates"]).iter();
    templates.find_map(|template| claim.strip_prefix(&format!("{}-{}-", template.name(), set.name()))?.parse().ok())
}

/// Returns the owner references of a claim except those to pods, or `None` if no pod owns it.
pub(super) fn owners_without_pods(claim: &Value) -> Option<Vec<Value>> {
    let all = claim.owner_references();
    let others = Vec::from_iter(all.iter().filter(|owner| owner.kind() != "Pod").cloned());
    (others.len() < all.len()).then_some(others)
}

impl<'a> ScaleDown<'a> {
    pub async fn of(host: &dyn Host, update: &'a Entry) -> Result<Option<Self>, Status> {
        if !may_be_scale_down(&update.change) {
            return Ok(None);
        }
        let states = journal::states(host.store(), update).await?;
        let states = states.filter(|states| deletes_claims_when_scaled(&states.after));
        Ok(states.map(|states| Self { update, before: ordinals(&states.before), set: states.after }))
    }

    fn removes(&self, claim: &str) -> bool {
        claim_ordinal(&self.set, claim)
            .is_some_and(|at| self.before.contains(&at) && !ordinals(&self.set).contains(&at))
    }

    /// Returns, for each PersistentVolumeClaim that this scale-down removed, the first journal entry after the scale-down that records its
    /// deletion. The entries are taken from `related`, which must be sorted.
    pub fn deleted_claims<'r>(&self, related: &'r [Entry]) -> Vec<&'r Entry> {
        let (update, mut found) = (&self.update.change, Vec::<&Entry>::new());
        for entry in related {
            let change = &entry.change;
            if change.id > update.id
                && change.cascade
                && change.group_resource() == CLAIMS
                && entry.namespace_uid == self.update.namespace_uid
                && self.removes(&change.name)
                && found.iter().all(|other| other.change.name != change.name)
            {
                found.push(entry);
            }
        }
        found
    }

    /// Returns an undo target for each PersistentVolumeClaim that this scale-down removes and that still exists. These claims would be
    /// deleted together with their pods.
    pub fn condemned_claims(&self, host: &dyn Host) -> Vec<Target> {
        let update = self.update;
        let namespace = Some(update.change.namespace.as_str());
        let target = |claim: &Value| {
            let change = Change {
                group: String::new(),
                resource: CLAIMS.1.to_owned(),
                kind: "PersistentVolumeClaim".to_owned(),
                name: claim.name().to_owned(),
                uid: claim.uid().to_owned(),
                ..update.change.clone()
            };
            let entry = Entry { change, api_version: "v1".to_owned(), ..update.clone() };
            Target::new(Goal::Keep, entry, Cause::of(update))
        };
        let mut targets = Vec::new();
        host.reader().visit(CLAIMS.0, CLAIMS.1, namespace, &mut |claim| {
            if self.removes(claim.name()) && !claim.is_being_deleted() && owners_without_pods(claim).is_some() {
                targets.push(target(claim));
            }
        });
        targets
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::targets::tests::journal;
    use super::*;

    #[test]
    fn stateful_set_scale_down_is_linked_only_to_the_claim_deletions_that_it_caused() {
        let entries = journal(&[
            "delete persistentvolumeclaims/data-db-2 earlier cascade",
            "update statefulsets.apps/db set",
            "delete persistentvolumeclaims/data-db-0 kept cascade",
            "delete persistentvolumeclaims/data-db-1 by-hand",
            "delete persistentvolumeclaims/data-db-2 removed cascade",
            "delete persistentvolumeclaims/data-db-2 successor cascade",
            "delete persistentvolumeclaims/data-db-3 never-had cascade",
            "delete persistentvolumeclaims/data-db-old-1 other-set cascade",
            "delete secrets/data-db-1 no-claim cascade",
        ]);
        let set =
            json!({"metadata": {"name": "db"}, "spec": {"volumeClaimTemplates": [{"metadata": {"name": "data"}}]}});
        let scale_down = ScaleDown { update: &entries[1], set, before: 0..3 };
        let claims = scale_down.deleted_claims(&entries);
        let uids = Vec::from_iter(claims.iter().map(|entry| entry.change.uid.as_str()));
        assert_eq!(uids, ["removed"]);
    }

    #[test]
    fn stateful_set_ordinals_begin_at_ordinals_start_and_replicas_default_to_one() {
        assert_eq!(ordinals(&json!({"spec": {}})), 0..1);
        let set = json!({"spec": {"replicas": 2, "ordinals": {"start": 5}}});
        assert_eq!(ordinals(&set), 5..7);
    }

    #[test]
    fn undo_of_a_scale_down_removes_only_the_pod_owner_references_from_a_pvc() {
        let (pod, set) = (json!({"kind": "Pod"}), json!({"kind": "StatefulSet"}));
        let of_both = json!({"metadata": {"ownerReferences": [pod, set]}});
        let of_the_set = json!({"metadata": {"ownerReferences": [set]}});
        assert_eq!(owners_without_pods(&of_both), Some(vec![set]));
        assert_eq!(owners_without_pods(&of_the_set), None);
    }

    #[test]
    fn only_changes_to_helm_charts_and_release_records_concern_releases() {
        let entries = journal(&[
            "create helmcharts.helm.cattle.io/db a",
            "delete secrets/sh.helm.release.v1.db.v1 b",
            "delete secrets/db c",
        ]);
        assert_eq!(Vec::from_iter(entries.iter().map(concerns_releases)), [true, true, false]);
    }

    #[test]
    fn undo_looks_for_writes_by_a_helm_service_account_only_after_a_helm_chart_deletion() {
        let mut entries = journal(&[
            "delete helmcharts.helm.cattle.io/db a",
            "update helmcharts.helm.cattle.io/db a",
            "delete secrets/db b",
        ]);
        entries[0].change.namespace = "shop".to_owned();
        let users = Vec::from_iter(entries.iter().map(|entry| helm_user(&entry.change)));
        let account = "system:serviceaccount:shop:helm-db".to_owned();
        assert_eq!(users, [Some(account), None, None]);
    }
}
