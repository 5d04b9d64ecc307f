//! What a cluster uses that an older version would ignore: one row each.

use anyhow::{Result, ensure};
use kube::Client;
use serde_json::Value;

use crate::version::Version;

const V0_2: Version = Version::new(0, 2, 0);
const V0_3: Version = Version::new(0, 3, 0);

/// Since when objects take effect, where they are listed, and a field that those have which count.
#[rustfmt::skip]
const FEATURES: [(Version, &str, &str); 10] = [
    (V0_2, "/api/v1/persistentvolumes", "/spec/claimRef"),
    (V0_2, "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", ""),
    (V0_2, "/apis/apiregistration.k8s.io/v1/apiservices", "/spec/service/name"),
    (V0_2, "/apis/autoscaling/v2/horizontalpodautoscalers", ""),
    (V0_2, "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations", ""),
    (V0_2, "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations", ""),
    (V0_2, "/apis/admissionregistration.k8s.io/v1/mutatingadmissionpolicybindings", ""),
    (V0_2, "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings", ""),
    (V0_3, "/apis/networking.k8s.io/v1/networkpolicies", ""),
    (V0_3, "/apis/networking.k8s.io/v1/servicecidrs", "/spec/cidrs/1"),
];

/// Refuses a way back on which something would stop working.
pub async fn check(client: &Client, from: &Version, to: &Version) -> Result<()> {
    let mut lost = Vec::new();
    for (_, path, field) in FEATURES
        .into_iter()
        .filter(|(since, ..)| to < since && since <= from)
    {
        let list: Value = client
            .request(http::Request::get(path).body(Vec::new())?)
            .await?;
        let items = list["items"].as_array().into_iter().flatten();
        let count = items.filter(|item| item.pointer(field).is_some()).count();
        if count > 0 {
            lost.push(format!(
                "{} ({count})",
                path.rsplit('/').next().unwrap_or(path)
            ));
        }
    }
    ensure!(
        lost.is_empty(),
        "Xebec {to} ignores what this cluster uses: {}; delete those objects, or add --force",
        lost.join(", ")
    );
    Ok(())
}
