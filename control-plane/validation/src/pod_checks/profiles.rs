//! Validation of seccomp and AppArmor profiles, in their fields and in the legacy annotations that predate the fields.

use std::cell::LazyCell;
use std::collections::HashSet;

use api_machinery::{FieldError, FieldPath, InternalTypes, ObjectExt, go_quote};
use features::Features;
use serde_json::{Value, json};

use super::context::each_container;
use super::files::relative;
use crate::checks::Errors;

pub(crate) const SECCOMP_OF_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
pub(crate) const SECCOMP_OF_CONTAINER: &str = "container.seccomp.security.alpha.kubernetes.io/";
pub(crate) const APP_ARMOR: &str = "container.apparmor.security.beta.kubernetes.io/";
const ON_NODE: &str = "localhost/";
/// The maximum length of a file path on Linux.
const PATH_BYTES: usize = 4095;
const TYPES: [&str; 3] = ["Localhost", "RuntimeDefault", "Unconfined"];

/// Validates the `seccompProfile` of a security context.
pub(super) fn seccomp(context: &Value, features: Features, path: &FieldPath<'_>, errors: &mut Errors) {
    let Some(profile) = context.field(&["seccompProfile"]) else {
        return;
    };
    let path = path.child("seccompProfile");
    profile_type(profile, "type is required when seccompProfile is set", &path, errors);
    let local_path = path.child("localhostProfile");
    let local = profile.field(&["localhostProfile"]);
    match (profile.text(&["type"]), local) {
        ("Localhost", None) => {
            let detail = "must be set when seccomp type is Localhost";
            errors.push(FieldError::required(&local_path, detail));
        }
        ("Localhost", Some(local)) => {
            relative(local.as_str().unwrap_or_default(), &local_path, errors);
        }
        (_, Some(_)) => {
            let shown = InternalTypes::of(features.version()).show("*core.SeccompProfile", profile);
            let detail = "can only be set when seccomp type is Localhost";
            errors.push(FieldError::invalid(&local_path, shown, detail));
        }
        (_, None) => {}
    }
    if profile.field(&["oci"]).is_some() {
        errors.push(FieldError::forbidden(&path.child("oci"), ""));
    }
}

fn profile_type(profile: &Value, missing: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let path = path.child("type");
    match profile.text(&["type"]) {
        "" => errors.push(FieldError::required(&path, missing)),
        text if TYPES.contains(&text) => {}
        text => errors.push(FieldError::not_supported(&path, text, &TYPES)),
    }
}

/// Validates the `appArmorProfile` of a security context.
pub(super) fn app_armor(context: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    if let Some(profile) = context.field(&["appArmorProfile"]) {
        app_armor_profile(profile, &path.child("appArmorProfile"), errors);
    }
}

fn app_armor_profile(profile: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    const MISSING: &str = "must be set when AppArmor type is Localhost";
    let local_path = path.child("localhostProfile");
    let local = profile.field(&["localhostProfile"]).and_then(Value::as_str);
    match (profile.text(&["type"]), local) {
        ("Localhost", None | Some("")) => {
            errors.push(FieldError::required(&local_path, MISSING));
        }
        ("Localhost", Some(local)) => {
            if local.trim() != local {
                let detail = "must not be padded with whitespace";
                errors.push(FieldError::invalid(&local_path, local, detail));
            }
            if local.len() > PATH_BYTES {
                errors.push(FieldError::too_long(&local_path, PATH_BYTES));
            }
        }
        ("RuntimeDefault" | "Unconfined", Some(local)) => {
            let detail = "can only be set when AppArmor type is Localhost";
            errors.push(FieldError::invalid(&local_path, local, detail));
        }
        _ => {
            let missing = "type is required when appArmorProfile is set";
            profile_type(profile, missing, path, errors);
        }
    }
}

/// Validates the legacy seccomp and AppArmor annotations of a pod or a pod template. They must name valid profiles and existing containers.
pub(super) fn annotations(holder: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let all = || {
        let all = holder.annotations().into_iter().flatten();
        all.map(|(key, value)| (key.as_str(), value.as_str().unwrap_or_default()))
    };
    for (key, profile) in all() {
        if key == SECCOMP_OF_POD || key.starts_with(SECCOMP_OF_CONTAINER) {
            let path = path.child(key);
            match (profile, profile.strip_prefix(ON_NODE)) {
                ("runtime/default" | "docker/default" | "unconfined", _) => {}
                (_, Some(file)) => relative(file, &path, errors),
                (_, None) => {
                    let detail = "must be a valid seccomp profile";
                    errors.push(FieldError::invalid(&path, profile, detail));
                }
            }
        }
    }
    let containers = LazyCell::new(|| {
        let spec = holder.field(&["spec"]).unwrap_or(&Value::Null);
        let mut names = HashSet::new();
        each_container(spec, path, |container, _| {
            names.insert(container.text(&["name"]));
        });
        names
    });
    for (key, profile) in all() {
        let Some(name) = key.strip_prefix(APP_ARMOR) else {
            continue;
        };
        let path = path.key(key);
        if !containers.contains(name) {
            errors.push(FieldError::invalid(&path, name, "container not found"));
        }
        let is_profile = matches!(profile, "" | "runtime/default" | "unconfined");
        if !is_profile && !profile.starts_with(ON_NODE) {
            let detail = format!("invalid AppArmor profile name: {}", go_quote(profile));
            errors.push(FieldError::invalid(&path, profile, detail));
        }
    }
}

/// Checks that the field and the annotation for a security profile, such as seccomp, agree if a new pod or pod template sets both. `holder`
/// is the pod or template.
pub(crate) fn agree(holder: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    if holder.annotations().is_none() {
        return;
    }
    let spec = holder.field(&["spec"]).unwrap_or(&Value::Null);
    let whole = spec.field(&["securityContext"]);
    let field = |context: Option<&Value>, name: &str| context?.field(&[name]).cloned();
    let seccomp = |annotation: &str, context: Option<&Value>, path: &FieldPath<'_>, errors: &mut Errors| {
        let stated = holder.annotation(annotation);
        if let (Some(stated), Some(profile)) = (stated, field(context, "seccompProfile")) {
            let path = path.child("securityContext.seccompProfile");
            let default = ["runtime/default", "docker/default"];
            same(stated, &profile, &default, "seccomp", &path, errors);
        }
    };
    seccomp(SECCOMP_OF_POD, whole, path, errors);
    each_container(spec, path, |container, path| {
        let annotation = format!("{SECCOMP_OF_CONTAINER}{}", container.text(&["name"]));
        seccomp(&annotation, container.field(&["securityContext"]), path, errors);
    });
    if spec.text(&["os", "name"]) == "windows" {
        return;
    }
    each_container(spec, path, |container, path| {
        let stated = holder.annotation(&format!("{APP_ARMOR}{}", container.text(&["name"])));
        let own = field(container.field(&["securityContext"]), "appArmorProfile");
        let profile = own.or_else(|| field(whole, "appArmorProfile"));
        if let (Some(stated), Some(profile)) = (stated, profile) {
            let path = path.child("securityContext.appArmorProfile");
            same(stated, &profile, &["runtime/default"], "apparmor", &path, errors);
        }
    });
}

fn same(stated: &str, profile: &Value, default: &[&str], what: &str, path: &FieldPath<'_>, errors: &mut Errors) {
    let file = stated.strip_prefix(ON_NODE);
    let is_type = match profile.text(&["type"]) {
        "Unconfined" => stated == "unconfined",
        "RuntimeDefault" => default.contains(&stated),
        "Localhost" => file.is_some(),
        _ => true,
    };
    let local = profile.field(&["localhostProfile"]).and_then(Value::as_str);
    if !is_type {
        let detail = format!("{what} type in annotation and field must match");
        errors.push(FieldError::forbidden(&path.child("type"), detail));
    } else if profile.text(&["type"]) == "Localhost" && file != local {
        let detail = format!("{what} profile in annotation and field must match");
        errors.push(FieldError::forbidden(&path.child("localhostProfile"), detail));
    }
}

/// Converts the value of a legacy AppArmor annotation to the equivalent field. Returns `None` if it is malformed.
pub(crate) fn from_annotation(stated: &str) -> Option<Value> {
    let profile = match (stated, stated.strip_prefix(ON_NODE)) {
        ("unconfined", _) => json!({"type": "Unconfined"}),
        ("runtime/default", _) => json!({"type": "RuntimeDefault"}),
        (_, Some(file)) => json!({"type": "Localhost", "localhostProfile": file}),
        _ => return None,
    };
    let mut errors = Errors::new();
    app_armor_profile(&profile, &FieldPath::root(""), &mut errors);
    errors.is_empty().then_some(profile)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn details(check: impl Fn(&FieldPath<'_>, &mut Errors)) -> String {
        let mut errors = Errors::new();
        check(&FieldPath::root("x"), &mut errors);
        let texts = errors.iter().map(|error| format!("{}: {}", error.field, error.detail));
        texts.collect::<Vec<_>>().join("; ")
    }

    #[test]
    fn security_profile_types_are_validated() {
        for (profile, seccomp_says, app_armor_says) in [
            (json!({"type": "RuntimeDefault"}), "", ""),
            (json!({"type": "Localhost", "localhostProfile": "a/b"}), "", ""),
            (
                json!({}),
                "type: type is required when seccompProfile is set",
                "type: type is required when appArmorProfile is set",
            ),
            (
                json!({"type": "Localhost"}),
                "localhostProfile: must be set when seccomp type is Localhost",
                "localhostProfile: must be set when AppArmor type is Localhost",
            ),
            (
                json!({"type": "Unconfined", "localhostProfile": "a"}),
                "localhostProfile: can only be set when seccomp type is Localhost",
                "localhostProfile: can only be set when AppArmor type is Localhost",
            ),
            (json!({"type": "Localhost", "localhostProfile": "/a"}), "localhostProfile: must be a relative path", ""),
        ] {
            let context = json!({"seccompProfile": profile, "appArmorProfile": profile});
            let found = details(|path, errors| {
                seccomp(&context, Features::of(features::KubernetesVersion::OLDEST), path, errors)
            });
            assert_eq!(found.trim_start_matches("x.seccompProfile."), seccomp_says, "{profile}");
            let found = details(|path, errors| app_armor(&context, path, errors));
            assert_eq!(found.trim_start_matches("x.appArmorProfile."), app_armor_says, "{profile}");
        }
    }

    #[test]
    fn app_armor_annotation_must_match_the_profile_in_the_security_context() {
        let pod = |annotation: &str, context: Value| {
            json!({"metadata": {"annotations": {format!("{APP_ARMOR}c"): annotation}},
                "spec": {"containers": [{"name": "c", "securityContext": context}]}})
        };
        let local = json!({"appArmorProfile": {"type": "Localhost", "localhostProfile": "web"}});
        const PATH: &str = "x.containers[0].securityContext.appArmorProfile";
        for (annotation, context, expect) in [
            ("localhost/web", local.clone(), String::new()),
            ("localhost/web", json!({}), String::new()),
            ("unconfined", local.clone(), format!("{PATH}.type: apparmor type in annotation and field must match")),
            (
                "localhost/db",
                local,
                format!("{PATH}.localhostProfile: apparmor profile in annotation and field must match"),
            ),
        ] {
            let pod = pod(annotation, context);
            assert_eq!(details(|path, errors| agree(&pod, path, errors)), expect, "{pod}");
        }
        let unknown = json!({"metadata": {"annotations": {format!("{APP_ARMOR}d"): "x"}}});
        let found = details(|path, errors| annotations(&unknown, path, errors));
        assert!(found.contains("container not found") && found.contains("invalid AppArmor"), "{found}");
    }
}
