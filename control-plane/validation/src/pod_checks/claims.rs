//! Validation of a pod's `resourceClaims`, which name the device claims that its containers use.

use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath, ObjectExt, as_internal};

use super::context::PodContext;
use crate::checks::Errors;
use crate::names;
use api_machinery::MIRROR_ANNOTATION;

pub(super) fn check(pod_context: &PodContext<'_>, list: &FieldPath<'_>, errors: &mut Errors) {
    let is_static = pod_context.is_pod && pod_context.holder.annotation(MIRROR_ANNOTATION).is_some();
    let mut known = HashSet::new();
    for (i, claim) in pod_context.spec.list(&["resourceClaims"]).iter().enumerate() {
        if is_static {
            let detail = "static pods do not support resource claims";
            errors.push(FieldError::forbidden(&FieldPath::root(""), detail));
            continue;
        }
        let path = list.index(i);
        let name_path = path.child("name");
        match claim.text(&["name"]) {
            "" => errors.push(FieldError::required(&name_path, "")),
            name if !known.insert(name) => errors.push(FieldError::duplicate(&name_path, name)),
            name => names::label(name, &name_path, errors),
        }
        let sources = ["resourceClaimName", "resourceClaimTemplateName"];
        let given = sources.map(|field| claim.field(&[field]).is_some());
        let detail = match given {
            [true, true] => "at most one of `resourceClaimName` or `resourceClaimTemplateName` may be specified",
            [false, false] => "must specify one of: `resourceClaimName`, `resourceClaimTemplateName`",
            _ => "",
        };
        if !detail.is_empty() {
            let shown = as_internal("core.PodResourceClaim", claim);
            errors.push(FieldError::invalid(&path, shown, detail));
        }
        for (field, _) in sources.iter().zip(given).filter(|(_, given)| *given) {
            names::subdomain(claim.text(&[field]), &path.child(field), errors);
        }
    }
}
