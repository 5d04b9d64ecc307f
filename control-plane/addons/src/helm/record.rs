//! What the controller remembers about a HelmChart's release. It does no I/O.

use api_machinery::ObjectExt;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::release::Release;
use crate::objects::ObjectId;

/// The annotation that holds the `Record`.
pub const RECORD: &str = "xebec.io/helm-release";
/// The field of the status that repeats the record's `storage` if the release was installed for this HelmChart. Unlike the annotation, it
/// survives `kubectl replace`.
pub const INSTALLED_IN: &str = "installedIn";

/// The controller's record of what it has done for a HelmChart. It is stored apart from the Helm release, because the release's namespace
/// may belong to a tenant.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// The API path of the collection in which Helm stores the release's revisions.
    pub storage: String,
    /// Whether the release was installed for this HelmChart, by Xebec or by k3s.
    pub created: bool,
    /// The digest of the Helm arguments and files with which the release was last deployed. It is empty from the start of an upgrade until
    /// the upgrade has succeeded.
    pub digest: String,
    /// Whether the records in which Helm stores the release can be trusted. This is the case if they were checked to name only objects that
    /// belong to the release, and only administrators have been able to write them since that check.
    pub verified: bool,
    /// The last attempt, until one has succeeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempt: Option<Attempt>,
    /// The data objects that upgrades have dropped, and that still exist.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dropped: Vec<ObjectId>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Attempt {
    /// The digest of its inputs.
    pub digest: String,
    /// The last revision that it can have written. A later one is the owner's.
    pub revision: u64,
    /// The generations of the HelmChart and its HelmChartConfig. The owner's revision stays until one of them is edited.
    #[serde(default)]
    generations: [i64; 2],
}

impl Attempt {
    pub fn new(digest: &str, revision: u64, chart: &Value, config: &Value) -> Self {
        Self { digest: digest.to_owned(), revision, generations: [chart, config].map(Value::generation) }
    }

    /// Returns whether the inputs are still those of this attempt, and neither object has been edited since.
    pub fn is_current(&self, digest: &str, chart: &Value, config: &Value) -> bool {
        *self == Self::new(digest, self.revision, chart, config)
    }
}

impl Record {
    pub fn of(chart: &Value, release: &Release) -> Option<Self> {
        let record: Self = serde_json::from_str(chart.annotation(RECORD)?).ok()?;
        (record.storage == release.collection()).then_some(record)
    }
}

/// Returns whether the release was installed for this HelmChart.
pub fn is_installed_for(chart: &Value, release: &Release) -> bool {
    Record::of(chart, release)
        .map_or_else(|| chart["status"][INSTALLED_IN] == release.collection(), |known| known.created)
}
