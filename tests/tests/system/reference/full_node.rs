//! Fills a node of the reference cluster test with pods, up to its limit. Each pod has its own ConfigMap, Secret, service account and
//! probes, and some have a PersistentVolumeClaim.

use anyhow::Result;
use tests::{Kubectl, contains, eventually};

use super::TIMEOUT;
use super::programs::manifest;

/// The default limit on the number of pods of a node.
pub const DEFAULT_PODS: usize = 110;
const NAMESPACES: usize = 50;
const PODS_PER_CLAIM: usize = 10;

/// Creates single-pod StatefulSets until the node has `pods` pods.
pub fn fill(kubectl: &Kubectl, node: &str, pods: usize) -> Result<()> {
    let present = format!("get pods -A -o name --field-selector=spec.nodeName={node}");
    let room = pods - kubectl.run(&present)?.lines().count();
    let mut documents: Vec<String> = (0..NAMESPACES)
        .map(|number| format!("apiVersion: v1\nkind: Namespace\nmetadata: {{name: tenant-{number}}}"))
        .collect();
    let (tenant, claim) = (manifest("tenant.yaml")?, manifest("tenant-claim.yaml")?);
    for number in 0..room {
        let (objects, volume) = match number % PODS_PER_CLAIM {
            0 => (format!("{claim}---\n{tenant}"), "persistentVolumeClaim: {claimName: $NAME}"),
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

/// Changes the ConfigMap of one pod, and waits until the pod has the new file.
pub fn change_page(kubectl: &Kubectl, number: usize, text: &str) -> Result<()> {
    let (namespace, name) = (number % NAMESPACES, format!("app-{number}"));
    let patch = format!(r#"{{"data":{{"index.html":"{text}"}}}}"#);
    eventually("the pod has the new page", TIMEOUT, || {
        let change = format!("patch -n tenant-{namespace} configmap {name} --patch-file=/dev/stdin");
        kubectl.run_with(&change, &patch)?;
        let read = format!("exec -n tenant-{namespace} {name}-0 -- cat /www/config/index.html");
        contains(&kubectl.run(&read)?, text)
    })
}
