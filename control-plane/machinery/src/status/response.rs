//! The messages of 403 responses, which say what a user may not do and where.
//!
//! They are separate from the other `Status` constructors because they describe requests, not objects.

use super::{Status, go_quote};

/// The attributes of a request that authorization denied, as needed for the error message.
#[derive(Debug, Clone, Copy)]
pub struct DeniedRequest<'a> {
    pub user: &'a str,
    pub verb: &'a str,
    pub group: &'a str,
    /// The plural resource name, or empty for a non-resource path.
    pub resource: &'a str,
    pub subresource: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
    /// The URL path of the denied request. The error message uses it if `resource` is empty.
    pub path: &'a str,
}

impl Status {
    /// Builds the 403 Status for a request that an authorizer has denied. `reason` is the authorizer's explanation, and may be empty.
    pub fn access_denied(request: &DeniedRequest<'_>, reason: &str) -> Status {
        let mut message = escape(&sentence(request));
        if !reason.is_empty() {
            message.push_str(": ");
            message.push_str(reason);
        }
        Status::forbidden(request.group, request.resource, request.name, message)
    }
}

fn sentence(request: &DeniedRequest<'_>) -> String {
    let user = go_quote(request.user);
    if request.resource.is_empty() {
        return format!("User {user} cannot {} path {}", request.verb, go_quote(request.path));
    }
    let resource = match request.subresource {
        "" => go_quote(request.resource),
        subresource => go_quote(&format!("{}/{subresource}", request.resource)),
    };
    let place = match request.namespace {
        "" => "at the cluster scope".to_owned(),
        namespace => format!("in the namespace {}", go_quote(namespace)),
    };
    format!("User {user} cannot {} resource {resource} in API group {} {place}", request.verb, go_quote(request.group))
}

// A browser must not take a path in the message for markup.
fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn access_denied_messages_match_upstream() {
        let mut request = DeniedRequest {
            user: "jane",
            verb: "get",
            group: "",
            resource: "pods",
            subresource: "log",
            namespace: "prod",
            name: "web",
            path: "",
        };
        assert_eq!(
            Status::access_denied(&request, "").message,
            r#"pods "web" is forbidden: User "jane" cannot get resource "pods/log" in API group "" in the namespace "prod""#
        );
        request = DeniedRequest { resource: "", path: "/metrics", name: "", ..request };
        assert_eq!(
            Status::access_denied(&request, "no rule").message,
            r#"forbidden: User "jane" cannot get path "/metrics": no rule"#
        );
    }
}
