//! The names that are reserved for webhooks and policies from manifest files.
//!
//! Upstream: `pkg/apis/admissionregistration/validation/static_suffix.go`.

use api_machinery::{FieldError, FieldPath};
use features::{Features, Gate};

/// The suffix of the name of every object in an admission manifest.
pub const STATIC_SUFFIX: &str = ".static.k8s.io";

fn why_reserved(group: &str, name: &str) -> Option<String> {
    (group == super::ADMISSION && name.ends_with(STATIC_SUFFIX)).then(|| {
        format!(
            "names ending with {STATIC_SUFFIX:?} are reserved for static manifest-based configurations and cannot be managed via the API"
        )
    })
}

/// Returns the validation error for a new object whose name is reserved for static admission manifests (it ends with `.static.k8s.io`), or
/// `None` if the name may be used.
pub fn reserved_name_error(group: &str, name: &str, features: Features) -> Option<FieldError> {
    let why = why_reserved(group, name)?;
    features
        .enabled(Gate::ManifestBasedAdmissionControlConfig)
        .then(|| FieldError::invalid(&FieldPath::root("metadata.name"), name, why))
}

/// Returns a warning if an object's name is reserved for static admission manifests. Such an object can only have been created while the
/// feature gate `ManifestBasedAdmissionControlConfig` was off.
pub fn reserved_name_warning(group: &str, name: &str) -> Option<String> {
    why_reserved(group, name).map(|why| format!("metadata.name: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ADMISSION;

    #[test]
    fn static_k8s_io_name_suffix_is_reserved_for_admission_manifests_if_the_gate_is_on() {
        for (is_on, group, name, fails, warns) in [
            (true, ADMISSION, "a.static.k8s.io", true, true),
            (false, ADMISSION, "a.static.k8s.io", false, true),
            (true, ADMISSION, "a.k8s.io", false, false),
            (true, "", "a.static.k8s.io", false, false),
        ] {
            let gate = Gate::ManifestBasedAdmissionControlConfig;
            let features = Features::NEWEST.with(gate, is_on);
            assert_eq!(reserved_name_error(group, name, features).is_some(), fails);
            assert_eq!(reserved_name_warning(group, name).is_some(), warns);
        }
    }
}
