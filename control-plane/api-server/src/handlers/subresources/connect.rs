//! Admission for requests that open a stream (`exec`, `attach`, `portforward`, `proxy`). Plugins see an options object that is built from
//! the request's parameters.

use admission::Operation;
use api_machinery::{Status, query_bool};
use auth::query_pairs;
use serde_json::{Map, Value};

use crate::endpoints::Context;
use crate::handlers::{Core, admission_chain};
use crate::registry::Resource;

/// The JSON type that a query parameter gets when it is converted to a field of a connect request's options, such as `PodExecOptions`.
#[derive(Clone, Copy)]
enum Form {
    /// The query parameter becomes a boolean field of the options object. The field is omitted unless it is true.
    Flag,
    Text,
    Texts,
    Numbers,
}

type Parameters = &'static [(&'static str, Form)];

const ATTACH: Parameters = &[
    ("stdin", Form::Flag),
    ("stdout", Form::Flag),
    ("stderr", Form::Flag),
    ("tty", Form::Flag),
    ("container", Form::Text),
];
const EXEC: Parameters = &[
    ("stdin", Form::Flag),
    ("stdout", Form::Flag),
    ("stderr", Form::Flag),
    ("tty", Form::Flag),
    ("container", Form::Text),
    ("command", Form::Texts),
];
const PORT_FORWARD: Parameters = &[("ports", Form::Numbers)];

/// Builds the connect options object of kind `kind` from the request's query. Returns `None` for a request that opens no stream.
pub(super) fn options(kind: &str, cx: &Context) -> Option<Value> {
    let parameters = match kind {
        "PodExecOptions" => EXEC,
        "PodAttachOptions" => ATTACH,
        "PodPortForwardOptions" => PORT_FORWARD,
        "PodProxyOptions" | "ServiceProxyOptions" | "NodeProxyOptions" => &[],
        _ => return None,
    };
    let mut options = document(kind, parameters, &cx.raw_query);
    if parameters.is_empty() && !cx.info.rest.is_empty() {
        options["path"] = cx.info.rest.as_str().into();
    }
    Some(options)
}

fn document(kind: &str, parameters: Parameters, query: &str) -> Value {
    let mut options = Map::new();
    options.insert("kind".into(), kind.into());
    options.insert("apiVersion".into(), "v1".into());
    for (name, form) in parameters {
        let mut given = query_pairs(query).filter(|(key, _)| key == name);
        let value = match form {
            Form::Flag => given.next().filter(|(_, text)| query_bool(text)).map(|_| true.into()),
            Form::Text => given.next().filter(|(_, text)| !text.is_empty()).map(|(_, text)| text.into()),
            Form::Texts => Some(given.map(|(_, text)| Value::from(text)).collect()),
            Form::Numbers => Some(given.filter_map(|(_, text)| text.parse::<i32>().ok()).map(Value::from).collect()),
        };
        let is_set = |value: &Value| value.as_array().is_none_or(|list| !list.is_empty());
        if let Some(value) = value.filter(is_set) {
            options.insert((*name).into(), value);
        }
    }
    options.into()
}

/// Runs admission on a request that opens a stream.
///
/// # Errors
///
/// Returns the first plugin's rejection.
pub(super) async fn admit(core: &Core, cx: &Context, resource: &Resource, options: Value) -> Result<(), Status> {
    let (operation, object) = (Operation::Connect, Some(options));
    let mut attributes = admission_chain::attributes(cx, resource, operation, object, None, false);
    core.admit_and_validate(&mut attributes).await
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn query_parameters_become_the_connect_options_object() {
        let query = "stdin=true&stdout=1&stderr=false&container=c&command=sh&command=-c";
        assert_eq!(
            document("PodExecOptions", EXEC, query),
            json!({
                "kind": "PodExecOptions", "apiVersion": "v1", "stdin": true, "stdout": true, "container": "c",
                "command": ["sh", "-c"],
            })
        );
        assert_eq!(
            document("PodPortForwardOptions", PORT_FORWARD, "ports=80&ports=x"),
            json!({"kind": "PodPortForwardOptions", "apiVersion": "v1", "ports": [80]})
        );
    }
}
