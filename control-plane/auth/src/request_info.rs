//! The attributes of a request: its URL, parsed once, in the terms that authorization and the request handlers use.
//!
//! The rules are those of Kubernetes' API conventions: `/api/v1/...` and `/apis/GROUP/VERSION/...` are resource requests, and anything else
//! is a non-resource path. Parsing does not depend on which kinds are served.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints/request/requestinfo.go`.

use std::borrow::Cow;

use api_machinery::FieldSelector;
use http::Method;

/// The attributes of a request, parsed from its method and URL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestInfo {
    /// The path, not decoded.
    pub path: String,
    /// The request's verb. For a resource request it is one of `get`, `list`, `watch`, `create`, `update`, `patch`, `delete` and
    /// `deletecollection`, or empty for any other HTTP method. For a non-resource path it is the HTTP method in lower case.
    pub verb: &'static str,
    /// Whether the path is below `/api/VERSION` or `/apis/GROUP/VERSION`.
    pub is_resource: bool,
    pub group: String,
    pub version: String,
    /// The namespace, which is empty for cluster-scoped requests and for requests across all namespaces.
    pub namespace: String,
    /// The resource's plural name, in lower case.
    pub resource: String,
    pub subresource: String,
    pub name: String,
    /// The part of the path after the subresource (the path of a proxy request), with its leading slash. Empty if there is none.
    pub rest: String,
    /// The field selector of a list or watch, as it was sent: authorizers may allow only a part of a resource.
    pub field_selector: String,
    pub label_selector: String,
    /// Whether the path addresses a resource inside a namespace, below `/namespaces/NAMESPACE/`. It is false for a request to a Namespace
    /// object itself, although the field `namespace` then holds that Namespace's name.
    pub in_namespace: bool,
    /// Whether the path names a single object. A name that appears only in a field selector does not count.
    pub is_named: bool,
}

/// The subresources of a Namespace. For example, `/namespaces/NAME/status` addresses the Namespace's status, and not a resource called
/// `status` in that namespace.
const NAMESPACE_SUBRESOURCES: [&str; 2] = ["status", "finalize"];

impl RequestInfo {
    /// Parses a request's method and path. Only the parameters `watch`, `fieldSelector` and `labelSelector` are read from the raw `query`
    /// string.
    pub fn parse(method: &Method, path: &str, query: &str) -> Self {
        let mut info = Self { path: path.to_owned(), verb: path_verb(method), ..Self::default() };
        let mut parts = path.trim_matches('/').split('/');
        let mut prefix = parts.by_ref().filter(|part| !part.is_empty());
        match prefix.next() {
            Some("api") => {}
            Some("apis") => match prefix.next() {
                Some(group) => info.group = group.to_owned(),
                None => return info,
            },
            _ => return info,
        }
        let Some(version) = prefix.next() else {
            info.group.clear();
            return info;
        };
        info.version = version.to_owned();
        // An empty namespace or name keeps its position, or the next segment would be taken for it.
        let mut parts: Vec<Cow<'_, str>> = parts.skip_while(|part| part.is_empty()).map(decode).collect();
        if parts.is_empty() {
            info.group.clear();
            info.version.clear();
            return info;
        }
        info.is_resource = true;
        info.verb = resource_verb(method);
        let watch_path = parts[0] == "watch" && parts.len() > 1;
        if watch_path {
            info.verb = "watch";
            parts.remove(0);
        }
        info.parse_resource_path(&parts);
        // On the deprecated `/watch/` paths, authorization sees no selectors.
        if !watch_path {
            info.refine_verb(query);
        }
        info
    }

    fn parse_resource_path(&mut self, parts: &[Cow<'_, str>]) {
        let rest = if parts[0] == "namespaces" && parts.len() > 1 {
            self.namespace = parts[1].to_string();
            if parts.len() > 2 && !NAMESPACE_SUBRESOURCES.contains(&parts[2].as_ref()) { &parts[2..] } else { parts }
        } else {
            parts
        };
        self.in_namespace = rest.len() < parts.len();
        self.is_named = rest.len() > 1;
        self.resource = rest[0].to_string();
        self.name = rest.get(1).map(ToString::to_string).unwrap_or_default();
        self.subresource = rest.get(2).map(ToString::to_string).unwrap_or_default();
        for part in rest.iter().skip(3).filter(|part| !part.is_empty()) {
            self.rest.push('/');
            self.rest.push_str(part);
        }
    }

    fn refine_verb(&mut self, query: &str) {
        if !self.is_named {
            match self.verb {
                "get" if wants_watch(query) => self.verb = "watch",
                "get" => self.verb = "list",
                "delete" => self.verb = "deletecollection",
                _ => {}
            }
            if matches!(self.verb, "list" | "watch") {
                self.name = selected_name(query).unwrap_or_default();
            }
            if matches!(self.verb, "list" | "watch" | "deletecollection") {
                let first = |name| query_values(query, name).next().unwrap_or_default().into_owned();
                self.field_selector = first("fieldSelector");
                self.label_selector = first("labelSelector");
            }
        }
    }

    /// Returns whether the request's verb changes nothing.
    pub fn is_read_only(&self) -> bool {
        matches!(self.verb, "get" | "list" | "watch" | "head" | "options")
    }
}

fn path_verb(method: &Method) -> &'static str {
    match method.as_str() {
        "POST" => "post",
        "PUT" => "put",
        "PATCH" => "patch",
        "DELETE" => "delete",
        "HEAD" => "head",
        "OPTIONS" => "options",
        "GET" => "get",
        _ => "",
    }
}

fn resource_verb(method: &Method) -> &'static str {
    match method.as_str() {
        "POST" => "create",
        "GET" | "HEAD" => "get",
        "PUT" => "update",
        "PATCH" => "patch",
        "DELETE" => "delete",
        _ => "",
    }
}

fn wants_watch(query: &str) -> bool {
    query_values(query, "watch").next().is_some_and(|v| api_machinery::query_bool(&v))
}

/// Returns the name to which the query's field selector `metadata.name=NAME` restricts a list. Authorization treats it as the name of the
/// requested object.
fn selected_name(query: &str) -> Option<String> {
    let text = query_values(query, "fieldSelector").next()?;
    let selector = FieldSelector::parse(&text).ok()?;
    selector
        .required_value("metadata.name")
        .filter(|name| !matches!(*name, "." | "..") && !name.contains(['/', '%']))
        .map(ToOwned::to_owned)
}

/// Returns the decoded values of the parameter `key` in a URL's query string, in order.
pub(crate) fn query_values<'a>(query: &'a str, key: &'a str) -> impl Iterator<Item = Cow<'a, str>> {
    query_pairs(query).filter(move |(k, _)| k == key).map(|(_, v)| v)
}

/// Returns the decoded key and value of each parameter in a query string, in order.
pub fn query_pairs(query: &str) -> impl Iterator<Item = (Cow<'_, str>, Cow<'_, str>)> {
    query.split('&').filter(|p| !p.is_empty()).map(|pair| {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        (decode_form(key), decode_form(value))
    })
}

fn decode_form(text: &str) -> Cow<'_, str> {
    if text.contains('+') { Cow::Owned(decode(&text.replace('+', " ")).into_owned()) } else { decode(text) }
}

/// Percent-decodes `text`. Invalid escapes are left unchanged.
pub fn decode(text: &str) -> Cow<'_, str> {
    if !text.contains('%') {
        return Cow::Borrowed(text);
    }
    let bytes = text.as_bytes();
    let mut out = Vec::with_capacity(bytes.len());
    let mut i = 0;
    while i < bytes.len() {
        let escaped = (bytes[i] == b'%')
            .then(|| text.get(i + 1..i + 3).and_then(|hex| u8::from_str_radix(hex, 16).ok()))
            .flatten();
        match escaped {
            Some(byte) => {
                out.push(byte);
                i += 3;
            }
            None => {
                out.push(bytes[i]);
                i += 1;
            }
        }
    }
    Cow::Owned(String::from_utf8_lossy(&out).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(method: &str, url: &str, expect: &str) {
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        let i = RequestInfo::parse(&method.parse().expect("method"), path, query);
        let got = [i.verb, &i.group, &i.version, &i.namespace, &i.resource, &i.name, &i.subresource, &i.rest].join("|");
        assert_eq!(got, expect, "{method} {url}");
    }

    #[test]
    fn urls_are_parsed_into_request_attributes() {
        check("GET", "/api/v1/namespaces/a/pods/b/status", "get||v1|a|pods|b|status|");
        check("GET", "/api/v1/namespaces/a/pods", "list||v1|a|pods|||");
        check("GET", "/api/v1/pods?watch=1", "watch||v1||pods|||");
        check("GET", "/api/v1/watch/namespaces/a/pods", "watch||v1|a|pods|||");
        check("GET", "/api/v1/namespaces/a", "get||v1|a|namespaces|a||");
        check("PUT", "/api/v1/namespaces/a/finalize", "update||v1|a|namespaces|a|finalize|");
        check("GET", "/api/v1/namespaces", "list||v1||namespaces|||");
        check("DELETE", "/apis/apps/v1/namespaces/a/deployments", "deletecollection|apps|v1|a|deployments|||");
        check("POST", "/apis/apps/v1/namespaces/a/deployments", "create|apps|v1|a|deployments|||");
        check("GET", "/api/v1/nodes/n/proxy/a/b", "get||v1||nodes|n|proxy|/a/b");
        check("GET", "/api/v1/pods?fieldSelector=metadata.name%3Dx", "list||v1||pods|x||");
        // A named object is read, never watched; what a comma in a value hides is no condition.
        check("GET", "/api/v1/namespaces/a/pods/b?watch=1", "get||v1|a|pods|b||");
        check("GET", "/api/v1/watch/namespaces/a/pods/b", "watch||v1|a|pods|b||");
        check("GET", "/api/v1/pods?fieldSelector=status.phase!%3Da%5C%2Cmetadata.name%3Dx", "list||v1||pods|||");
        // Who may delete one object by its name may not empty a collection.
        check("DELETE", "/api/v1/namespaces/a/pods?fieldSelector=metadata.name%3Dx", "deletecollection||v1|a|pods|||");
        check("GET", "/api/v1/watch/pods?fieldSelector=metadata.name%3Dx", "watch||v1||pods|||");
        check("GET", "/apis/apps/v1", "get|||||||");
        check("GET", "/api/v1/namespaces//pods", "list||v1||pods|||");
        check("GET", "/api/v1/namespaces/a/pods//log?fieldSelector=metadata.name%3Dx", "get||v1|a|pods||log|");
        check("GET", "//api//v1//nodes/n/proxy//a/", "get||v1||nodes|n|proxy|/a");
        check("GET", "/healthz", "get|||||||");
    }
}
