//! Publishes the CAs that verify the API server as the one ClusterTrustBundle of its signer.
//!
//! The bundle is named after its content. The controllers restart when the CA is rotated, and the new bundle is created before the old
//! one is deleted, so a pod that selects by signer always finds one.
//!
//! Upstream: `pkg/controller/certificates/clustertrustbundlepublisher`.

use std::sync::Arc;

use api_client::{DeleteOptions, Informer, ObjectKey};
use dyn_async::dyn_async;
use k8s_openapi::api::certificates::v1::ClusterTrustBundle;
use sha2::{Digest, Sha256};

use crate::context::{Context, Controller, Queue};
use crate::error::Outcome;
use crate::support::Meta;

const SIGNER: &str = "kubernetes.io/kube-apiserver-serving";

/// Starts the controller that publishes the ClusterTrustBundle. Its queue uses a single key, the empty one.
pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let bundles = context.informer::<ClusterTrustBundle>();
    queue.add(ObjectKey::default());
    let keys = queue.clone();
    bundles.on_change(move |change| {
        if is_of_signer(change.object()) {
            keys.add(ObjectKey::default());
        }
    });
    Arc::new(Publisher { context: context.clone(), bundles })
}

fn is_of_signer(bundle: &ClusterTrustBundle) -> bool {
    bundle.spec.signer_name.as_deref() == Some(SIGNER)
}

fn bundle_name(pem: &str) -> String {
    format!("{}:{}", SIGNER.replace('/', ":"), hex::encode(&Sha256::digest(pem)[..12]))
}

struct Publisher {
    context: Context,
    bundles: Informer<ClusterTrustBundle>,
}

#[dyn_async]
impl Controller for Publisher {
    async fn reconcile(&self, _: &ObjectKey) -> Outcome {
        let (client, pem) = (&self.context.client, &self.context.options.root_ca_pem);
        let name = bundle_name(pem);
        let current = self.bundles.get(&ObjectKey::new("", &name));
        let mut wanted = current.as_deref().cloned().unwrap_or_default();
        wanted.metadata.name = Some(name.clone());
        wanted.spec.signer_name = Some(SIGNER.into());
        wanted.spec.trust_bundle.clone_from(pem);
        match current {
            None => drop(client.create(None, &wanted).await?),
            Some(current) if *current != wanted => drop(client.update(&wanted).await?),
            Some(_) => {}
        }
        for bundle in self.bundles.list() {
            if is_of_signer(&bundle) && bundle.name() != name {
                client.delete::<ClusterTrustBundle>(None, bundle.name(), &DeleteOptions::default()).await?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn cluster_trust_bundle_name_ends_with_a_prefix_of_the_hash_of_its_content() {
        assert_eq!(super::bundle_name("abc"), "kubernetes.io:kube-apiserver-serving:ba7816bf8f01cfea414140de");
    }
}
