//! Validation of APIServices, which say which server serves a group and version.
//!
//! Upstream: `staging/src/k8s.io/kube-aggregator/pkg/apis/apiregistration/validation`.

use api_machinery::{
    FieldError, FieldPath, ObjectExt, ObjectMutExt, Timestamp, dns_1035_label_errors, dns_subdomain_errors,
    format_time, path_segment_errors, port_number_errors,
};
use serde_json::{Value, json};

use super::RestStrategy;
use super::checks::{Errors, invalid_each, one_of};
use super::values::{fill, get_mut};

const GROUP_PRIORITY_MAX: i64 = 20_000;
const VERSION_PRIORITY_MAX: i64 = 1_000;

pub(super) struct ApiService;

impl RestStrategy for ApiService {
    fn default(&self, object: &mut Value) {
        if let Some(service) = get_mut(object, &["spec", "service"]) {
            fill(service, "port", 443);
        }
    }

    fn prepare_create(&self, object: &mut Value) {
        if object.map(&["spec", "service"]).is_none() {
            let condition = json!({
                "type": "Available",
                "status": "True",
                "lastTransitionTime": format_time(Timestamp::now()),
                "reason": "Local",
                "message": "Local APIServices are always available",
            });
            object.set(&["status", "conditions"], vec![condition]);
        }
    }

    fn validate_create(&self, object: &Value, errors: &mut Errors) {
        let text = |field: &str| object.text(&["spec", field]);
        let (name, group, version) = (object.name(), text("group"), text("version"));
        let expected = format!("{version}.{group}");
        if !name.is_empty() && path_segment_errors(name).is_empty() && name != expected {
            let detail = format!("must be `spec.version+\".\"+spec.group`: {expected:?}");
            let metadata = FieldPath::root("metadata");
            errors.push(FieldError::invalid(&metadata.child("name"), name, detail));
        }
        let spec = FieldPath::root("spec");
        if group.is_empty() && version != "v1" {
            let detail = "only v1 may have an empty group and it better be legacy kube";
            errors.push(FieldError::required(&spec.child("group"), detail));
        }
        if !group.is_empty() {
            let messages = dns_subdomain_errors(group);
            invalid_each(&spec.child("group"), group, messages, errors);
        }
        let messages = dns_1035_label_errors(version);
        invalid_each(&spec.child("version"), version, messages, errors);
        for (field, most) in [("groupPriorityMinimum", GROUP_PRIORITY_MAX), ("versionPriority", VERSION_PRIORITY_MAX)] {
            let priority = object.number(&["spec", field]).unwrap_or_default();
            if !(1..=most).contains(&priority) {
                let detail = format!("must be positive and less than {most}");
                errors.push(FieldError::invalid(&spec.child(field), priority, detail));
            }
        }
        server(object, &spec, errors);
    }

    fn validate_status_update(&self, object: &Value, _old: &Value, errors: &mut Errors) {
        let status = FieldPath::root("status");
        let conditions = status.child("conditions");
        for (i, condition) in object.list(&["status", "conditions"]).iter().enumerate() {
            let known = ["True", "False", "Unknown"];
            one_of(condition, "status", &known, &conditions.index(i), errors);
        }
    }
}

/// Validates the backend of an APIService: either another server behind a Service, or this server.
fn server(object: &Value, spec: &FieldPath<'_>, errors: &mut Errors) {
    let bundle = object.text(&["spec", "caBundle"]);
    let is_insecure = object.flag(&["spec", "insecureSkipTLSVerify"]);
    let insecure = spec.child("insecureSkipTLSVerify");
    let Some(service) = object.field(&["spec", "service"]).filter(|s| s.is_object()) else {
        if !bundle.is_empty() {
            let bytes = bundle.trim_end_matches('=').len() * 3 / 4;
            let detail = "local APIServices may not have a caBundle";
            let path = spec.child("caBundle");
            errors.push(FieldError::invalid(&path, format!("{bytes} bytes"), detail));
        }
        if is_insecure {
            let detail = "local APIServices may not have insecureSkipTLSVerify";
            errors.push(FieldError::invalid(&insecure, true, detail));
        }
        return;
    };
    let path = spec.child("service");
    for field in ["namespace", "name"] {
        if service.text(&[field]).is_empty() {
            errors.push(FieldError::required(&path.child(field), ""));
        }
    }
    let port = service.number(&["port"]).unwrap_or_default();
    let wrong = port_number_errors(port);
    if !wrong.is_empty() {
        let detail = format!("port is not valid: {}", wrong.join(", "));
        errors.push(FieldError::invalid(&path.child("port"), port, detail));
    }
    if is_insecure && !bundle.is_empty() {
        let detail = "may not be true if caBundle is present";
        errors.push(FieldError::invalid(&insecure, true, detail));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{created, stored};

    fn service(name: &str, spec: Value) -> Value {
        json!({"metadata": {"name": name}, "spec": spec})
    }

    #[test]
    fn local_api_services_are_available_at_once() {
        let spec = json!({"group": "a.io", "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1});
        let kept = stored(&ApiService, service("v1.a.io", spec.clone()));
        assert_eq!(kept["status"]["conditions"][0]["reason"], "Local");
        assert!(created(&ApiService, service("v1.a.io", spec)).is_empty());
        let remote = json!({"service": {"namespace": "n", "name": "s"}});
        let kept = stored(&ApiService, service("v1.a.io", remote));
        assert_eq!(kept["spec"]["service"]["port"], 443);
        assert!(kept.get("status").is_none());
    }

    #[test]
    fn api_service_errors_match_upstream() {
        let spec = json!({
            "group": "a.io", "version": "v1", "groupPriorityMinimum": 20_001, "versionPriority": 0,
            "insecureSkipTLSVerify": true, "caBundle": "YWJj", "service": {"namespace": "n", "port": 70_000},
        });
        let expect = [
            "metadata.name: Invalid value: \"other\": must be `spec.version+\".\"+spec.group`: \"v1.a.io\"",
            "spec.groupPriorityMinimum: Invalid value: 20001: must be positive and less than 20000",
            "spec.versionPriority: Invalid value: 0: must be positive and less than 1000",
            "spec.service.name: Required value",
            "spec.service.port: Invalid value: 70000: port is not valid: must be between 1 and 65535, inclusive",
            "spec.insecureSkipTLSVerify: Invalid value: true: may not be true if caBundle is present",
        ];
        assert_eq!(created(&ApiService, service("other", spec)), expect);
        let spec = json!({
            "version": "v1", "groupPriorityMinimum": 1, "versionPriority": 1, "caBundle": "YWJj",
        });
        let expect = ["spec.caBundle: Invalid value: \"3 bytes\": local APIServices may not have a caBundle"];
        assert_eq!(created(&ApiService, service("v1.", spec)), expect);
    }
}
