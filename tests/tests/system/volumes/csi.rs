//! Tests the volumes of a CSI driver from creation to deletion, on nodes with real containers, including when the driver fails in the
//! middle of any call and when the agent is killed with volumes in use. The driver is the project's own. Needs root.

mod driver;
mod failures;
mod lifecycle;
mod nodes;
mod upgrade;

use anyhow::{Result, ensure};
use tests::Kubectl;

use driver::Driver;

/// Returns the manifest of a PersistentVolumeClaim of the StorageClass `class`. `more` adds fields to its spec.
fn claim(name: &str, class: &str, more: &str) -> String {
    format!(
        "{{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {{name: {name}}}, spec: {{storageClassName: {class}, \
         accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 32Mi}}}}{more}}}}}\n---\n"
    )
}

/// Returns the manifest of a pod that mounts the claim `claim` at `/data`.
fn pod(name: &str, claim: &str, node: &str) -> String {
    let node = if node.is_empty() { String::new() } else { format!("nodeName: {node}, ") };
    format!(
        "{{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{{node}terminationGracePeriodSeconds: 1, \
         securityContext: {{fsGroup: 2000}}, containers: [{{name: c, image: 'xebec-example:1', command: [sleep, '3600'], \
         volumeMounts: [{{name: data, mountPath: /data}}]}}], \
         volumes: [{{name: data, persistentVolumeClaim: {{claimName: {claim}}}}}]}}}}\n---\n"
    )
}

/// Waits until the pods run; plugins that have crashed are started again meanwhile.
fn run_pods(kubectl: &Kubectl, driver: &mut Driver, pods: &[&str]) -> Result<()> {
    driver.eventually("the pods run", || {
        for pod in pods {
            let phase = kubectl.run(&format!("get pod {pod} -o jsonpath={{.status.phase}}"))?;
            let events = || kubectl.run(&format!("get events --field-selector involvedObject.name={pod}"));
            ensure!(phase == "Running", "{pod} is {phase}: {}", events()?);
        }
        Ok(())
    })
}

fn say(kubectl: &Kubectl, pod: &str, command: &str) -> Result<String> {
    let printed = kubectl.run(&format!("exec {pod} -- sh -c '{command}'"))?;
    Ok(printed.trim().to_owned())
}

/// Expands a claim of 320Mi, and waits until the pod of the same name sees the new size.
fn grow(kubectl: &Kubectl, driver: &mut Driver, claim: &str) -> Result<()> {
    let more = "{\"spec\":{\"resources\":{\"requests\":{\"storage\":\"400Mi\"}}}}";
    kubectl.run(&format!("patch pvc {claim} -p '{more}'"))?;
    driver.eventually("the volume has grown", || {
        let size = "df -k /data | tail -n 1 | awk \"{print \\$2}\"";
        let size = say(kubectl, claim, size)?;
        let path = r#"{.status.capacity.storage} {.status.conditions[?(@.type!="Unused")]} {.status.allocatedResourceStatuses}"#;
        let status = kubectl.run(&format!("get pvc {claim} -o 'jsonpath={path}'"))?;
        ensure!(size.parse::<u64>()? > 300 << 10, "{size}: {status}");
        ensure!(status.trim() == "400Mi", "{status}");
        Ok(())
    })
}
