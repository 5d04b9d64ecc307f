//! Formats errors as one human-readable line.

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

/// Whether the API has denied the caller a permission.
pub fn is_forbidden(error: &anyhow::Error) -> bool {
    describe(error).contains("forbidden: User")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Checks that errors of the Kubernetes client are described without debug text. It uses the client's real errors, so it fails if a new
    /// version of the client words them differently.
    #[test]
    fn kubernetes_client_errors_are_described_without_debug_text() {
        let details =
            json!({"name": "a", "causes": [{"reason": "FieldValueInvalid", "field": "x"}]});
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
