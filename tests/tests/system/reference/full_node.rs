//! Fills a node: each pod has its own ConfigMap, Secret, service account and probes, and some have a claim.

use anyhow::Result;
use tests::Kubectl;

use super::programs::manifest;

/// A node's default limit.
const PODS: usize = 110;
const NAMESPACES: usize = 50;
const PODS_PER_CLAIM: usize = 10;

/// Creates as many StatefulSets of one pod as the node has room for.
pub fn fill(kubectl: &Kubectl, node: &str) -> Result<()> {
    let present = format!("get pods -A -o name --field-selector=spec.nodeName={node}");
    let room = PODS - kubectl.run(&present)?.lines().count();
    let mut documents: Vec<String> = (0..NAMESPACES)
        .map(|number| {
            format!("apiVersion: v1\nkind: Namespace\nmetadata: {{name: tenant-{number}}}")
        })
        .collect();
    let (tenant, claim) = (manifest("tenant.yaml")?, manifest("tenant-claim.yaml")?);
    for number in 0..room {
        let (objects, volume) = match number % PODS_PER_CLAIM {
            0 => (
                format!("{claim}---\n{tenant}"),
                "persistentVolumeClaim: {claimName: $NAME}",
            ),
            _ => (tenant.clone(), "emptyDir: {}"),
        };
        documents.push(
            objects
                .replace("$VOLUME", volume)
                .replace("$NAMESPACE", &format!("tenant-{}", number % NAMESPACES))
                .replace("$NAME", &format!("app-{number}"))
                .replace("$NODE", node),
        );
    }
    let created = kubectl.run_with("create --validate=false -f -", &documents.join("\n---\n"));
    created.map(drop)
}
