//! Recognizes the marks that Helm, Flux and Argo CD put on the objects that they deploy.
//!
//! Field managers do not tell who deploys an object, because controllers apply fields too, such as the CA of a webhook.

use serde_json::Value;

use super::ObjectExt;

/// Returns the release or application that has marked the object as its own, such as `Helm release web`.
pub fn deployer_of(object: &Value) -> Option<String> {
    let tracking_id = object.annotation("argocd.argoproj.io/tracking-id");
    let marks = [
        ("Helm release", object.annotation("meta.helm.sh/release-name")),
        ("Flux Kustomization", object.label("kustomize.toolkit.fluxcd.io/name")),
        ("Argo CD application", tracking_id.and_then(|id| id.split(':').next())),
    ];
    marks.into_iter().find_map(|(kind, name)| Some(format!("{kind} {}", name?)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn marks_of_helm_flux_and_argo_cd_name_the_deployer() {
        for (field, key, value, expected) in [
            ("annotations", "meta.helm.sh/release-name", "a", Some("Helm release a")),
            ("labels", "kustomize.toolkit.fluxcd.io/name", "b", Some("Flux Kustomization b")),
            ("annotations", "argocd.argoproj.io/tracking-id", "c:apps/Deployment:d/e", Some("Argo CD application c")),
            ("labels", "app", "f", None),
        ] {
            let object = json!({"metadata": {field: {key: value}}});
            assert_eq!(super::deployer_of(&object).as_deref(), expected);
        }
    }
}
