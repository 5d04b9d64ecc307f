//! What k3s has created for a HelmChart that was imported: the Job that ran Helm, and the role binding of its service account.

use api_client::escape;
use api_machinery::{ObjectExt, Status};
use serde_json::Value;

use crate::objects::Api;

/// Returns the path and the content of the HelmChart's Job, unless it has completed. The release then lacks the HelmChart's last edit.
pub async fn unfinished_job(api: &Api, chart: &Value) -> Result<Option<(String, Value)>, Status> {
    let name = chart.text(&["status", "jobName"]);
    if name.is_empty() {
        return Ok(None);
    }
    let path = format!("/apis/batch/v1/namespaces/{}/jobs/{}", chart.namespace(), escape(name));
    let job = api.get_json(&path).await?;
    let is_complete = job.number(&["status", "succeeded"]) > Some(0);
    Ok((!job.is_null() && !is_complete).then_some((path, job)))
}

/// Deletes the binding that makes the HelmChart's service account a cluster administrator. k3s deletes it with the HelmChart too.
pub async fn delete_binding(api: &Api, chart: &Value) -> Result<(), Status> {
    let (namespace, name) = (chart.namespace(), chart.name());
    let path = format!("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings/helm-{namespace}-{name}");
    let binding = api.get_json(&path).await?;
    // Another namespace and name can give the same name of a binding.
    let is_own = |subject: &Value| {
        subject.kind() == "ServiceAccount"
            && subject["namespace"] == namespace
            && subject["name"] == format!("helm-{name}")
    };
    match binding.list(&["subjects"]) {
        [subject] if is_own(subject) && binding["roleRef"]["name"] == "cluster-admin" => {
            api.delete(path, binding.uid()).await
        }
        _ => Ok(()),
    }
}
