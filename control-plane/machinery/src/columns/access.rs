//! The table columns of role bindings and of the certificate kinds. Roles have no columns of their own, and show only their name and
//! creation time.

use serde_json::Value;

use super::cells::{self, NONE};
use super::{AGE, ColumnSet, NAME};
use crate::meta::ObjectExt;
use crate::table::Column;
use crate::time::human_seconds;

pub(super) static BINDING: ColumnSet = ColumnSet::new(
    &[
        NAME,
        Column::text("Role", "The role that is given."),
        AGE,
        Column::text("Users", "Users who get it.").wide(),
        Column::text("Groups", "Groups that get it.").wide(),
        Column::text("ServiceAccounts", "Service accounts that get it.").wide(),
    ],
    |object, now| {
        let role = |field: &str| object.text(&["roleRef", field]).to_owned();
        vec![
            cells::name(object),
            format!("{}/{}", role("kind"), role("name")).into(),
            cells::age(object, now),
            subjects(object, "User"),
            subjects(object, "Group"),
            subjects(object, "ServiceAccount"),
        ]
    },
);

fn subjects(binding: &Value, kind: &str) -> Value {
    let of_kind = binding.list(&["subjects"]).iter().filter(|subject| subject.kind() == kind);
    let names: Vec<String> = of_kind
        .map(|subject| match (kind, subject.text(&["name"])) {
            ("ServiceAccount", name) => format!("{}/{name}", subject.text(&["namespace"])),
            (_, name) => name.to_owned(),
        })
        .collect();
    names.join(", ").into()
}

pub(super) static SIGNING_REQUEST: ColumnSet = ColumnSet::new(
    &[
        NAME,
        AGE,
        Column::text("SignerName", "Who is asked to sign."),
        Column::text("Requestor", "Who asks."),
        Column::text("RequestedDuration", "How long the certificate shall hold."),
        Column::text("Condition", "What became of the request."),
    ],
    |object, now| {
        let duration = object.number(&["spec", "expirationSeconds"]).map(human_seconds);
        vec![
            cells::name(object),
            cells::age(object, now),
            cells::text_or(object, &["spec", "signerName"], NONE),
            cells::text(object, &["spec", "username"]),
            duration.unwrap_or_else(|| NONE.to_owned()).into(),
            signing_status(object).into(),
        ]
    },
);

fn signing_status(request: &Value) -> String {
    let has = |condition| cells::condition(request, condition).is_some();
    let mut status = match (has("Denied"), has("Approved")) {
        (true, _) => "Denied",
        (false, true) => "Approved",
        (false, false) => "Pending",
    }
    .to_owned();
    if has("Failed") {
        status.push_str(",Failed");
    }
    if !request.text(&["status", "certificate"]).is_empty() {
        status.push_str(",Issued");
    }
    status
}

pub(super) static TRUST_BUNDLE: ColumnSet =
    ColumnSet::new(&[NAME, Column::text("SignerName", "The signer whose trust anchors these are.")], |object, _| {
        vec![cells::name(object), cells::text_or(object, &["spec", "signerName"], NONE)]
    });

pub(super) static POD_CERTIFICATE_REQUEST: ColumnSet = ColumnSet::new(
    &[
        NAME,
        Column::text("PodName", "The pod that gets the certificate."),
        Column::text("ServiceAccountName", "The pod's service account."),
        Column::text("NodeName", "The pod's node."),
        Column::text("SignerName", "Who is asked to sign."),
        Column::text("State", "Pending, Issued, Denied or Failed."),
        Column::text("UnverifiedUserAnnotations", "What the pod's author tells the signer."),
    ],
    |object, _| {
        let mut states = ["Issued", "Denied", "Failed"].into_iter();
        let state = states.find(|state| cells::condition(object, state).is_some());
        vec![
            cells::name(object),
            cells::text(object, &["spec", "podName"]),
            cells::text(object, &["spec", "serviceAccountName"]),
            cells::text(object, &["spec", "nodeName"]),
            cells::text(object, &["spec", "signerName"]),
            state.unwrap_or("Pending").into(),
            cells::labels(object.map(&["spec", "unverifiedUserAnnotations"])),
        ]
    },
);

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use serde_json::json;

    use super::super::check::check;
    use super::*;

    #[test]
    fn table_rows_of_role_bindings_and_signing_requests_have_the_expected_cells() {
        check(
            &BINDING,
            json!({"metadata": {}, "roleRef": {"kind": "Role", "name": "r"}, "subjects": [
                {"kind": "User", "name": "u"}, {"kind": "ServiceAccount", "namespace": "n", "name": "s"}, {"kind": "User", "name": "v"}]}),
            expect!["x | Role/r | 10m | u, v |  | n/s"],
        );
        check(
            &SIGNING_REQUEST,
            json!({"metadata": {}, "spec": {"signerName": "s", "username": "u", "expirationSeconds": 3600},
                "status": {"certificate": "abc", "conditions": [{"type": "Approved", "status": "True"}]}}),
            expect!["x | 10m | s | u | 60m | Approved,Issued"],
        );
    }

    #[test]
    fn table_row_of_a_pod_certificate_request_shows_its_state() {
        check(
            &POD_CERTIFICATE_REQUEST,
            json!({"metadata": {}, "spec": {"podName": "p", "serviceAccountName": "a", "nodeName": "n", "signerName": "s"},
                "status": {"conditions": [{"type": "Denied", "status": "True"}]}}),
            expect!["x | p | a | n | s | Denied | <none>"],
        );
    }
}
