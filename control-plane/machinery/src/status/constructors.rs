//! The constructors of error `Status` objects, one for each kind of rejection upstream makes.
//!
//! Wording, reason and code follow upstream's `apimachinery/pkg/api/errors`, because clients and tests match on them.

use std::fmt::Display;

use super::{FieldError, Reason, Status, StatusCause, StatusDetails, aggregate_message, go_quote};

/// The message for a conflicting update.
pub const OBJECT_MODIFIED: &str =
    "the object has been modified; please apply your changes to the latest version and try again";

/// Formats a resource or kind with its API group as upstream's `GroupResource` and `GroupKind` do: `deployments.apps`, or just `pods` in
/// the core group.
fn qualified(group: &str, name: &str) -> String {
    if group.is_empty() { name.to_owned() } else { format!("{name}.{group}") }
}

fn details(group: &str, kind: &str, name: &str) -> Option<Box<StatusDetails>> {
    Some(Box::new(StatusDetails {
        name: name.to_owned(),
        group: group.to_owned(),
        kind: kind.to_owned(),
        ..StatusDetails::default()
    }))
}

impl Status {
    /// Creates an error status that has no `details`.
    pub fn new(code: u16, reason: Reason, message: impl Into<String>) -> Status {
        Status { code, reason, message: message.into(), details: None, continue_token: None }
    }

    fn about(mut self, group: &str, kind: &str, name: &str) -> Status {
        self.details = details(group, kind, name);
        self
    }

    /// Adds a hint to retry after `seconds`.
    pub fn with_retry_after(mut self, seconds: i32) -> Status {
        self.details.get_or_insert_default().retry_after_seconds = seconds;
        self
    }

    /// Adds a cause to the status.
    pub fn with_cause(mut self, cause: StatusCause) -> Status {
        self.details.get_or_insert_default().causes.push(cause);
        self
    }

    /// Builds the response to a delete that removed the object completely.
    pub fn success(group: &str, resource: &str, name: &str, uid: &str) -> Status {
        let mut status = Status::new(200, Reason::Unknown, "").about(group, resource, name);
        status.details.get_or_insert_default().uid = uid.to_owned();
        status
    }

    /// 404: no object of this name.
    pub fn not_found(group: &str, resource: &str, name: &str) -> Status {
        let message = format!("{} {} not found", qualified(group, resource), go_quote(name));
        Status::new(404, Reason::NotFound, message).about(group, resource, name)
    }

    /// 404: the URL path does not exist. Clients interpret it as a missing API.
    pub fn no_such_path() -> Status {
        let mut status = Status::new(404, Reason::NotFound, "the server could not find the requested resource");
        status.details = Some(Box::default());
        status
    }

    /// Builds the 409 error for an object whose name is already taken.
    pub fn already_exists(group: &str, resource: &str, name: &str) -> Status {
        let message = format!("{} {} already exists", qualified(group, resource), go_quote(name));
        Status::new(409, Reason::AlreadyExists, message).about(group, resource, name)
    }

    /// Builds the 409 error for a create with `generateName` for which no free name was found.
    pub fn generate_name_conflict(group: &str, resource: &str, name: &str, retry_after_seconds: i32) -> Status {
        let message = format!(
            "{} {} already exists, the server was not able to generate a unique name for the object",
            qualified(group, resource),
            go_quote(name)
        );
        Status::new(409, Reason::AlreadyExists, message)
            .about(group, resource, name)
            .with_retry_after(retry_after_seconds)
    }

    /// Builds a 401 error. An empty `reason` gives the message "not authorized"; the API server itself uses "Unauthorized".
    pub fn unauthorized(reason: &str) -> Status {
        let message = if reason.is_empty() { "not authorized" } else { reason };
        Status::new(401, Reason::Unauthorized, message)
    }

    /// Builds a 403 error. `reason` names the user and the denied action, or the admission plugin that rejected the request.
    pub fn forbidden(group: &str, resource: &str, name: &str, reason: impl Display) -> Status {
        let message = match (resource.is_empty() && group.is_empty(), name) {
            (true, _) => format!("forbidden: {reason}"),
            (false, "") => format!("{} is forbidden: {reason}", qualified(group, resource)),
            (false, name) => {
                format!("{} {} is forbidden: {reason}", qualified(group, resource), go_quote(name))
            }
        };
        Status::new(403, Reason::Forbidden, message).about(group, resource, name)
    }

    /// Builds the 409 Conflict error for an update that cannot be made. For a stale resourceVersion, `reason` is `OBJECT_MODIFIED`.
    pub fn conflict(group: &str, resource: &str, name: &str, reason: impl Display) -> Status {
        let message =
            format!("Operation cannot be fulfilled on {} {}: {reason}", qualified(group, resource), go_quote(name));
        Status::new(409, Reason::Conflict, message).about(group, resource, name)
    }

    /// Builds the 409 error for an update with a stale resourceVersion.
    pub fn object_modified(group: &str, resource: &str, name: &str) -> Status {
        Status::conflict(group, resource, name, OBJECT_MODIFIED)
    }

    /// Builds the 409 Status for a delete or update whose precondition does not hold: `field` is `actual` instead of `expected`.
    pub fn precondition_failed(
        group: &str,
        resource: &str,
        name: &str,
        field: &str,
        expected: &str,
        actual: &str,
    ) -> Status {
        let reason =
            format!("Precondition failed: {field} in precondition: {expected}, {field} in object meta: {actual}");
        Status::conflict(group, resource, name, reason)
    }

    /// 409: server-side apply conflicts with fields that other managers own.
    pub fn apply_conflict(causes: Vec<StatusCause>, message: impl Into<String>) -> Status {
        let mut status = Status::new(409, Reason::Conflict, message);
        status.details = Some(Box::new(StatusDetails { causes, ..StatusDetails::default() }));
        status
    }

    /// Builds the 410 error for a resourceVersion or continue token that has expired.
    pub fn expired(message: impl Into<String>) -> Status {
        Status::new(410, Reason::Expired, message)
    }

    /// Builds a 410 Gone error, which is upstream's older form of `expired`.
    pub fn gone(message: impl Into<String>) -> Status {
        Status::new(410, Reason::Gone, message)
    }

    /// Builds the 410 error for a watch that starts before the cache's history. `oldest` is the oldest revision that the cache can serve.
    pub fn too_old_resource_version(requested: u64, oldest: u64) -> Status {
        Status::expired(format!("too old resource version: {requested} ({oldest})"))
    }

    /// 410 for a list at a compacted resourceVersion.
    pub fn list_expired() -> Status {
        Status::expired("The resourceVersion for the provided list is too old.")
    }

    /// 410 for a continue token whose resourceVersion was compacted. `token` lets the client fetch the rest of the list without
    /// consistency.
    pub fn continue_expired(token: Option<String>) -> Status {
        let start = "The provided continue parameter is too old to display a consistent list result. You can start a \
                     new list without the continue parameter";
        let Some(token) = token else {
            return Status::expired(format!("{start}."));
        };
        let mut status = Status::expired(format!(
            "{start}, or use the continue token in this response to retrieve the remainder of the results. Continuing \
             with the provided token results in an inconsistent list - objects that were created, modified, or \
             deleted between the time the first chunk was returned and now may show up in the list."
        ));
        status.continue_token = Some(token.into_boxed_str());
        status
    }

    /// Builds the 504 error for a requested resourceVersion that is newer than this server's current one.
    pub fn too_large_resource_version(requested: u64, current: u64, retry_after_seconds: i32) -> Status {
        let message = format!("Too large resource version: {requested}, current: {current}");
        Status::timeout(&message, retry_after_seconds).with_cause(StatusCause {
            cause_type: "ResourceVersionTooLarge".into(),
            message: "Too large resource version".into(),
            field: String::new(),
        })
    }

    /// Builds the 422 error for an object whose fields failed validation. `kind` is the kind, not the resource.
    pub fn invalid(group: &str, kind: &str, name: &str, errors: &[FieldError]) -> Status {
        let subject = format!("{} {} is invalid", qualified(group, kind), go_quote(name));
        let message = if errors.is_empty() { subject } else { format!("{subject}: {}", aggregate_message(errors)) };
        let mut status = Status::new(422, Reason::Invalid, message).about(group, kind, name);
        status.details.get_or_insert_default().causes = errors
            .iter()
            .map(|error| StatusCause {
                cause_type: error.error_type.cause().into(),
                message: error.body(),
                field: error.field.clone(),
            })
            .collect();
        status
    }

    /// Builds a 422 error that names no field, as for a JSON patch that cannot be applied.
    pub fn rejected() -> Status {
        let message = "the server rejected our request due to an error in our request";
        let mut status = Status::new(422, Reason::Invalid, message);
        status.details = Some(Box::default());
        status
    }

    /// Builds the 400 error for a request that cannot be understood.
    pub fn bad_request(reason: impl Into<String>) -> Status {
        Status::new(400, Reason::BadRequest, reason)
    }

    /// 405: `action` (such as `delete` or `patch`) is not offered for this resource.
    pub fn method_not_supported(group: &str, resource: &str, action: &str) -> Status {
        let message =
            format!("{action} is not supported on resources of kind {}", go_quote(&qualified(group, resource)));
        Status::new(405, Reason::MethodNotAllowed, message).about(group, resource, "")
    }

    /// Builds the 405 error for an HTTP method that the path does not support.
    pub fn method_not_allowed() -> Status {
        let mut status = Status::new(
            405,
            Reason::MethodNotAllowed,
            "the server does not allow this method on the requested resource",
        );
        status.details = Some(Box::default());
        status
    }

    /// 406: the server supports none of the media types in `Accept`.
    pub fn not_acceptable(accepted: &[&str]) -> Status {
        let message = format!("only the following media types are accepted: {}", accepted.join(", "));
        Status::new(406, Reason::NotAcceptable, message)
    }

    /// 415: the body's `Content-Type` is unknown.
    pub fn unsupported_media_type(accepted: &[&str]) -> Status {
        let message = format!(
            "the body of the request was in an unknown format - accepted media types include: {}",
            accepted.join(", ")
        );
        Status::new(415, Reason::UnsupportedMediaType, message)
    }

    /// Builds the 413 error for a request body of more than `limit` bytes.
    pub fn request_entity_too_large(limit: usize) -> Status {
        Status::new(413, Reason::RequestEntityTooLarge, format!("Request entity too large: limit is {limit}"))
    }

    /// 429: too many requests. The client should retry after the given seconds.
    pub fn too_many_requests(message: impl Into<String>, retry_after_seconds: i32) -> Status {
        Status::new(429, Reason::TooManyRequests, message).with_retry_after(retry_after_seconds)
    }

    /// 504: the request timed out, but may still complete.
    pub fn timeout(message: &str, retry_after_seconds: i32) -> Status {
        Status::new(504, Reason::Timeout, format!("Timeout: {message}")).with_retry_after(retry_after_seconds)
    }

    /// 500: `operation` failed temporarily and should be retried.
    pub fn server_timeout(group: &str, resource: &str, operation: &str, retry_after_seconds: i32) -> Status {
        let message = format!(
            "The {operation} operation against {} could not be completed at this time, please try again.",
            qualified(group, resource)
        );
        Status::new(500, Reason::ServerTimeout, message)
            .about(group, resource, operation)
            .with_retry_after(retry_after_seconds)
    }

    /// Builds the 500 error for an internal failure that the client did not cause.
    pub fn internal_error(error: impl Display) -> Status {
        let cause = StatusCause { message: error.to_string(), ..StatusCause::default() };
        Status::new(500, Reason::InternalError, format!("Internal error occurred: {error}")).with_cause(cause)
    }

    /// 503: the service is currently unavailable.
    pub fn service_unavailable(reason: impl Into<String>) -> Status {
        Status::new(503, Reason::ServiceUnavailable, reason)
    }

    /// Builds the 501 error for a Kubernetes feature that this version does not implement. The message begins with `what`.
    pub fn not_implemented(what: &str) -> Status {
        Status::new(501, Reason::Other("NotImplemented".into()), format!("{what} is not supported by this server"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(status: &Status, code: u16, message: &str) {
        assert_eq!((status.code, status.message.as_str()), (code, message));
    }

    #[test]
    fn status_constructors_produce_the_same_codes_and_messages_as_upstream() {
        check(&Status::already_exists("", "pods", "web"), 409, r#"pods "web" already exists"#);
        check(&Status::forbidden("", "", "", "no"), 403, "forbidden: no");
        check(&Status::forbidden("apps", "deployments", "", "no"), 403, "deployments.apps is forbidden: no");
        check(
            &Status::object_modified("apps", "deployments", "web"),
            409,
            "Operation cannot be fulfilled on deployments.apps \"web\": the object has been modified; please apply \
             your changes to the latest version and try again",
        );
        check(
            &Status::method_not_supported("", "bindings", "delete"),
            405,
            r#"delete is not supported on resources of kind "bindings""#,
        );
        check(&Status::too_old_resource_version(3, 9), 410, "too old resource version: 3 (9)");
    }

    #[test]
    fn continue_token_of_a_status_round_trips_through_json() {
        let text = Status::continue_expired(Some("abc".into())).to_json();
        let back: Status = serde_json::from_slice(&text).expect("own output");
        assert_eq!(back.continue_token.as_deref(), Some("abc"));
    }
}
