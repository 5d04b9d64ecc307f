//! Who owns what: adopts orphans that a selector matches and releases objects that it no longer matches.
//!
//! Upstream: `pkg/controller/controller_ref_manager.go`.

use std::sync::Arc;

use api_client::{Client, Kind, Patch, is_invalid, is_not_found};
use serde_json::json;

use super::{Meta, Selector, controller_of, owner_reference};
use crate::error::{Error, Outcome};

/// A controller's decision whether to keep, adopt, release or ignore one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Claim {
    /// The object already belongs to the owner that is being reconciled and still matches its selector, so the owner keeps it.
    Owned,
    /// The object has no controller and matches the selector, so the owner adopts it.
    Adopt,
    /// The object belongs to the owner but no longer matches the selector, so it is released.
    Release,
    /// The owner that is being reconciled neither keeps, adopts nor releases the object, for example because another controller owns it.
    Ignore,
}

impl Claim {
    /// Decides whether `owner` keeps, adopts, releases or ignores `object`. `matches` says whether the owner's selector matches the object.
    fn decide(owner: &impl Meta, object: &impl Meta, matches: bool) -> Self {
        match controller_of(object) {
            // Anybody can write an owner reference, but it counts only within a namespace.
            _ if object.namespace() != owner.namespace() => Self::Ignore,
            Some(reference) if reference.uid != owner.uid() => Self::Ignore,
            Some(_) if matches => Self::Owned,
            Some(_) if owner.is_deleting() => Self::Ignore,
            Some(_) => Self::Release,
            None if owner.is_deleting() || !matches || object.is_deleting() => Self::Ignore,
            None => Self::Adopt,
        }
    }
}

/// Adopts and releases `candidates`, and returns those that then belong to `owner`. Before an adoption the owner is read live from the API,
/// because an owner that was just deleted must not adopt.
pub(crate) async fn claim_objects<O: Kind, K: Kind>(
    client: &Client,
    owner: &O,
    selector: &Selector,
    candidates: Vec<Arc<K>>,
    adopted_finalizer: Option<&str>,
) -> Outcome<Vec<Arc<K>>> {
    let matches = |object: &K| selector.matches(Meta::labels(object));
    claim_matching(client, owner, &matches, candidates, adopted_finalizer).await
}

/// Adopts the orphans among `candidates` for which `matches` is true, releases the owned objects for which it is false, and returns the
/// objects that `owner` then owns. It is [`claim_objects`] with an arbitrary predicate in place of a label selector.
pub(crate) async fn claim_matching<O: Kind, K: Kind>(
    client: &Client,
    owner: &O,
    matches: &(dyn Fn(&K) -> bool + Sync),
    candidates: Vec<Arc<K>>,
    adopted_finalizer: Option<&str>,
) -> Outcome<Vec<Arc<K>>> {
    let mut claimed = Vec::with_capacity(candidates.len());
    let mut checked = false;
    for object in candidates {
        match Claim::decide(owner, object.as_ref(), matches(object.as_ref())) {
            Claim::Ignore => {}
            Claim::Owned => claimed.push(object),
            Claim::Release => release(client, owner, object.as_ref()).await?,
            Claim::Adopt => {
                if !checked {
                    ensure_alive(client, owner).await?;
                    checked = true;
                }
                claimed.extend(adopt(client, owner, object.as_ref(), adopted_finalizer).await?.map(Arc::new));
            }
        }
    }
    Ok(claimed)
}

async fn ensure_alive<O: Kind>(client: &Client, owner: &O) -> Outcome {
    let fresh: O = client.get(owner.metadata().namespace.as_deref(), Meta::name(owner)).await?;
    if Meta::uid(&fresh) != Meta::uid(owner) {
        let (namespace, name) = (Meta::namespace(owner), Meta::name(owner));
        return Err(Error::NotReady(format!(
            "original {} {namespace}/{name} is gone: got uid {}, wanted {}",
            O::KIND,
            Meta::uid(&fresh),
            Meta::uid(owner)
        )));
    }
    if Meta::is_deleting(&fresh) {
        return Err(Error::NotReady(format!("{}/{} has just been deleted", Meta::namespace(owner), Meta::name(owner))));
    }
    Ok(())
}

async fn adopt<O: Kind, K: Kind>(
    client: &Client,
    owner: &O,
    object: &K,
    finalizer: Option<&str>,
) -> Outcome<Option<K>> {
    let mut metadata = json!({"ownerReferences": [owner_reference(owner)], "uid": Meta::uid(object)});
    if let Some(finalizer) = finalizer {
        metadata["finalizers"] = json!([finalizer]);
    }
    patch(client, object, json!({ "metadata": metadata })).await
}

/// Removes the owner's reference from the object. An object that was deleted or replaced meanwhile is not an error.
async fn release<O: Kind, K: Kind>(client: &Client, owner: &O, object: &K) -> Outcome {
    let references = json!([{"$patch": "delete", "uid": Meta::uid(owner)}]);
    let body = json!({"metadata": {"ownerReferences": references, "uid": Meta::uid(object)}});
    match patch(client, object, body).await {
        Err(Error::Api(status)) if is_invalid(&status) => Ok(()),
        result => result.map(drop),
    }
}

async fn patch<K: Kind>(client: &Client, object: &K, body: serde_json::Value) -> Outcome<Option<K>> {
    let namespace = object.metadata().namespace.as_deref();
    match client.patch::<K>(namespace, Meta::name(object), "", &Patch::Strategic(body)).await {
        Ok(patched) => Ok(Some(patched)),
        Err(status) if is_not_found(&status) => Ok(None),
        Err(status) => Err(status.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::Pod;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference, Time};
    use k8s_openapi::jiff::Timestamp;

    fn pod(uid: &str, controller: Option<&str>, deleting: bool) -> Pod {
        let owner = |uid: &str| OwnerReference { uid: uid.into(), controller: Some(true), ..OwnerReference::default() };
        let metadata = ObjectMeta {
            uid: Some(uid.into()),
            owner_references: controller.map(|uid| vec![owner(uid)]),
            deletion_timestamp: deleting.then_some(Time(Timestamp::UNIX_EPOCH)),
            ..ObjectMeta::default()
        };
        Pod { metadata, ..Pod::default() }
    }

    #[test]
    fn controller_keeps_adopts_releases_or_ignores_an_object_depending_on_its_owner_and_labels() {
        let check = |owner_deleting, controller, matches, deleting, expect| {
            let owner = pod("me", None, owner_deleting);
            assert_eq!(Claim::decide(&owner, &pod("pod", controller, deleting), matches), expect);
        };
        check(false, Some("me"), true, false, Claim::Owned);
        check(false, Some("me"), false, false, Claim::Release);
        check(true, Some("me"), false, false, Claim::Ignore);
        check(false, Some("other"), true, false, Claim::Ignore);
        check(false, None, true, false, Claim::Adopt);
        check(false, None, true, true, Claim::Ignore);
        check(false, None, false, false, Claim::Ignore);
        check(true, None, true, false, Claim::Ignore);
    }

    #[test]
    fn owner_neither_adopts_nor_releases_objects_of_other_namespaces() {
        for (controller, matches) in [(Some("me"), true), (Some("me"), false), (None, true)] {
            let mut foreign = pod("pod", controller, false);
            foreign.metadata.namespace = Some("other".into());
            let claim = Claim::decide(&pod("me", None, false), &foreign, matches);
            assert_eq!(claim, Claim::Ignore, "{controller:?} {matches}");
        }
    }
}
