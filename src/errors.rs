//! Errors as one line for a person.

/// Like `{error:#}`, but an error of the Kubernetes client is given in words.
pub fn describe(error: &anyhow::Error) -> String {
    let mut parts = Vec::new();
    for cause in error.chain() {
        if let Some(error) = cause.downcast_ref() {
            parts.push(ui::api_error_message(error));
            break;
        }
        parts.push(cause.to_string());
    }
    parts.join(": ")
}

/// Whether the API has denied the caller a permission.
pub fn is_forbidden(error: &anyhow::Error) -> bool {
    describe(error).contains("forbidden: User")
}
