//! Formats errors as one human-readable line.

use std::io;

/// Formats an error like `{error:#}`, but prints each cause once, and describes an error of the Kubernetes client in plain words.
pub fn describe(error: &anyhow::Error) -> String {
    let mut parts = Vec::new();
    for cause in error.chain() {
        if let Some(error) = cause.downcast_ref() {
            parts.push(ui::api_error_message(error));
            break;
        }
        parts.push(cause.to_string());
    }
    let mut parts = parts.into_iter();
    let message = parts.next().unwrap_or_default();
    health::describe_chain(message, parts)
}

/// Returns the advice that applies to `error` whichever command has failed with it, if there is any.
pub fn advice(error: &anyhow::Error) -> Option<&'static str> {
    let has =
        |kind| error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>()).any(|error| error.kind() == kind);
    if has(io::ErrorKind::StorageFull) {
        return Some("free some space on that disk, and run the command again");
    }
    if has(io::ErrorKind::PermissionDenied) && !machine::is_root() {
        return Some("run the command with sudo");
    }
    is_unavailable(error).then_some(node::UNAVAILABLE_FIX)
}

/// Returns whether `error` was caused by a master that responds but cannot use its datastore, as when the cluster has no quorum.
pub fn is_unavailable(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| {
        cause.downcast_ref::<kube::Error>().is_some_and(node::is_unavailable)
            || matches!(cause.downcast_ref::<node::EnrollError>(), Some(node::EnrollError::MasterUnavailable(_)))
    })
}

/// Whether the API has denied the caller a permission.
pub fn is_forbidden(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| matches!(cause.downcast_ref(), Some(kube::Error::Api(status)) if status.code == 403))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn error_gets_advice_about_lost_quorum_based_on_its_http_status_and_not_its_message() {
        for (code, is_advised) in [(503, true), (504, true), (403, false)] {
            let status = json!({"status": "Failure", "code": code, "reason": "", "message": "no leader"});
            let error = kube::Error::Api(serde_json::from_value(status).unwrap());
            let error = anyhow::Error::from(error).context("cannot list");
            assert_eq!(advice(&error).is_some(), is_advised, "{code}");
        }
    }

    #[test]
    fn command_that_fails_on_a_full_disk_advises_freeing_space() {
        let full = std::fs::write("/dev/full", "x").unwrap_err();
        let error = anyhow::Error::from(full).context("cannot keep a copy");
        assert!(advice(&error).unwrap().starts_with("free some space"));
        assert_eq!(advice(&io::Error::other("broken").into()), None);
    }

    /// Checks that errors of the Kubernetes client are described without debug text. It uses the client's real errors, so it fails if a new
    /// version of the client words them differently.
    #[test]
    fn kubernetes_client_errors_are_described_without_debug_text() {
        let details = json!({"name": "a", "causes": [{"reason": "FieldValueInvalid", "field": "x"}]});
        for details in [json!(null), details] {
            let status = json!({"status": "Failure", "code": 422, "reason": "Invalid", "message": "Node \"a\" (1) is {bad}", "details": details});
            let error = || kube::Error::Api(serde_json::from_value(status.clone()).unwrap());
            let words = "Node \"a\" (1) is {bad}: Invalid";
            assert_eq!(health::describe(&error()), words);
            assert_eq!(describe(&anyhow::anyhow!("{}", error())), words);
            let chain = format!("{:#}", anyhow::Error::from(error()).context("sync"));
            let line = |first: &str, second: &str| format!("a={first:?} b={second} c=1");
            assert_eq!(
                health::without_debug_text(&line(&chain, &error().to_string())),
                line(&format!("sync: {words}"), words)
            );
        }
    }
}
