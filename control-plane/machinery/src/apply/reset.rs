//! The reset fields: those that a write to a resource or subresource never changes, so that no field manager comes to own them through that
//! write. By default, a write to the object itself leaves its status unchanged, and a write to its `status` leaves the rest unchanged.
//!
//! The field sets match upstream's. A table lists the kinds that differ from the default.

use std::sync::LazyLock;

use super::FieldSet;
use crate::kind::Kind;

/// An exception to the default rule for which fields a write leaves unchanged (its reset fields). It holds the group, the kind, the
/// subresource, and the fields that a write to that subresource leaves unchanged.
type Row = (&'static str, &'static str, &'static str, FieldSet);

static ROWS: LazyLock<[Row; 6]> = LazyLock::new(|| {
    let requests = ("certificates.k8s.io", "CertificateSigningRequest");
    let request = |subresource, paths| {
        let (group, kind) = requests;
        (group, kind, subresource, FieldSet::of_fields(paths))
    };
    [
        ("apps", "Deployment", "status", FieldSet::of_fields(&[&["spec"], &["metadata", "labels"]])),
        (
            "",
            "Pod",
            "status",
            FieldSet::of_fields(&[&["spec"], &["metadata", "deletionTimestamp"], &["metadata", "ownerReferences"]]),
        ),
        ("", "Namespace", "finalize", STATUS.clone()),
        request("", &[&["spec"], &["status"]]),
        request("status", &[&["spec"], &["status", "conditions"]]),
        request("approval", &[&["spec"], &["status", "certificate"]]),
    ]
});
static NOTHING: LazyLock<FieldSet> = LazyLock::new(FieldSet::default);
static SPEC: LazyLock<FieldSet> = LazyLock::new(|| FieldSet::of_fields(&[&["spec"]]));
static STATUS: LazyLock<FieldSet> = LazyLock::new(|| FieldSet::of_fields(&[&["status"]]));
static ALL_EXCEPT_STATUS: LazyLock<FieldSet> = LazyLock::new(|| FieldSet::of_fields(&[&["metadata"], &["spec"]]));

/// The API groups in which a write to `status` also leaves all metadata unchanged.
const STATUS_RESETS_METADATA: &[&str] = &[
    "admissionregistration.k8s.io",
    "apiregistration.k8s.io",
    "flowcontrol.apiserver.k8s.io",
    "resource.k8s.io",
    "storage.k8s.io",
    "storagemigration.k8s.io",
];

/// Returns the fields that a write to `subresource` of this kind never changes, such as `spec` for `status`. An empty `subresource` means a
/// write to the object itself.
pub fn reset_fields(kind: &Kind, subresource: &str) -> &'static FieldSet {
    let row =
        ROWS.iter().find(|(group, name, part, _)| *name == kind.kind && *part == subresource && *group == kind.group);
    if let Some((.., fields)) = row {
        return fields;
    }
    let metadata_too =
        || kind.is_custom() || STATUS_RESETS_METADATA.contains(&kind.group.as_ref()) || kind.kind == "ServiceCIDR";
    match subresource {
        "status" if metadata_too() => &ALL_EXCEPT_STATUS,
        "status" => &SPEC,
        _ if kind.has_status() => &STATUS,
        _ => &NOTHING,
    }
}

#[cfg(test)]
mod tests {

    use features::Features;

    use super::*;
    use crate::kind::KindTable;

    #[test]
    fn reset_fields_lists_the_fields_that_a_write_to_a_kind_or_subresource_cannot_change() {
        let table = KindTable::of(Features::NEWEST);
        for (group, kind, subresource, expect) in [
            ("apps", "ReplicaSet", "", r#"{"f:status":{}}"#),
            ("apps", "ReplicaSet", "status", r#"{"f:spec":{}}"#),
            ("apps", "Deployment", "status", r#"{"f:metadata":{"f:labels":{}},"f:spec":{}}"#),
            ("", "ConfigMap", "", "{}"),
            ("storage.k8s.io", "VolumeAttachment", "status", r#"{"f:metadata":{},"f:spec":{}}"#),
        ] {
            let row = table.kind(group, kind).expect("a known kind");
            assert_eq!(reset_fields(row, subresource).to_json().to_string(), expect);
        }
    }
}
