//! Restricts the PodCertificateRequests that a node may create. Signers trust what such a request says about its pod, so admission verifies
//! all of it.

use api_machinery::{ObjectExt, Status, go_quote, is_mirror};
use auth::AccessQuery;
use serde_json::Value;

use super::{Decision, NodeRestriction};
use crate::interfaces::{Attributes, Operation};

impl NodeRestriction {
    pub(super) async fn pod_certificate(&self, attributes: &Attributes, node: &str) -> Result<Decision, Status> {
        let (Operation::Create, Some(request)) = (attributes.operation, &attributes.object) else {
            return Ok(Err(format!("unexpected operation {}", attributes.operation.as_str())));
        };
        let stated = |field: &str| request.text(&["spec", field]);
        if stated("nodeName") != node {
            return Ok(Err(format!(
                "PodCertificateRequest.Spec.NodeName={}, which is not the requesting node {}",
                go_quote(stated("nodeName")),
                go_quote(node)
            )));
        }
        let pod = self.find_pod(attributes, stated("podName")).await?;
        if let Err(why) = check_pod(request, &pod, node) {
            return Ok(Err(why));
        }
        for (resource, namespace, name, uid) in [
            ("nodes", "", node, "nodeUID"),
            ("serviceaccounts", &*attributes.namespace, stated("serviceAccountName"), "serviceAccountUID"),
        ] {
            let found = self.reader.get_latest("", resource, namespace, name).await?;
            let found = found.ok_or_else(|| Status::not_found("", resource, name))?;
            if let Err(why) = check_uid(request, uid, &found) {
                return Ok(Err(why));
            }
        }
        Ok(self.signer(attributes, stated("signerName"), &pod))
    }

    /// Checks that the node may request a certificate from `signer` for the pod. It may if a volume of the pod names that signer, or if the
    /// node is authorized to use the signer without such a volume.
    fn signer(&self, attributes: &Attributes, signer: &str, pod: &Value) -> Decision {
        let volumes = pod.list(&["spec", "volumes"]).iter();
        let mut sources = volumes.flat_map(|volume| volume.list(&["projected", "sources"]));
        if sources.any(|source| source["podCertificate"]["signerName"] == signer) {
            return Ok(());
        }
        let query = AccessQuery {
            verb: "request-podcertificate-signer",
            is_resource: true,
            group: "certificates.k8s.io",
            namespace: &attributes.namespace,
            resource: signer,
            name: pod.text(&["spec", "serviceAccountName"]),
            ..AccessQuery::default()
        };
        if self.authorization.decide(&attributes.user, &query).is_allowed() {
            return Ok(());
        }
        Err(format!(
            "pod {} mounts no podCertificate of the signer {}, and {} is not authorized to request certificates from it",
            quoted_name(pod),
            go_quote(signer),
            attributes.user.name
        ))
    }
}

fn check_pod(request: &Value, pod: &Value, node: &str) -> Decision {
    let name = quoted_name(pod);
    if pod.text(&["spec", "nodeName"]) != node {
        let node = go_quote(node);
        return Err(format!("pod {name} is not running on node {node} named in the PodCertificateRequest"));
    }
    if is_mirror(pod) {
        return Err(format!("pod {name} is a mirror pod"));
    }
    let [stated, actual] = [request, pod].map(|of| go_quote(of.text(&["spec", "serviceAccountName"])));
    if stated != actual {
        return Err(format!(
            "PodCertificateRequest for pod {name} contains serviceAccountName ({stated}) that differs from running pod ({actual})"
        ));
    }
    check_uid(request, "podUID", pod)
}

fn check_uid(request: &Value, field: &str, object: &Value) -> Decision {
    let stated = request.text(&["spec", field]);
    if stated == object.uid() {
        return Ok(());
    }
    Err(format!(
        "spec.{field} is {}, but {} has the UID {}",
        go_quote(stated),
        go_quote(object.name()),
        go_quote(object.uid())
    ))
}

fn quoted_name(pod: &Value) -> String {
    go_quote(&format!("{}/{}", pod.namespace(), pod.name()))
}
