//! Builds the API request for the journal of changes from the web page's query string. It does no I/O.

use api_machinery::dns_subdomain_errors;

/// The query parameters that the web UI's server forwards from the browser to the history API. It drops all others, so that the browser
/// cannot request the values of Secrets.
const PARAMETERS: [&str; 5] = ["resource", "name", "before", "limit", "diff"];

/// Translates `query`, the query string from the web page, into the path and query of a request to the history API. Returns `None` if the
/// namespace is invalid.
pub fn path(query: &str) -> Option<String> {
    let (mut scope, mut passed) = (String::new(), Vec::new());
    for pair in query.split('&') {
        match pair.split_once('=') {
            Some(("namespace", name)) if dns_subdomain_errors(name).is_empty() => {
                scope = format!("/namespaces/{name}");
            }
            Some(("namespace", _)) => return None,
            Some((name, _)) if PARAMETERS.contains(&name) => passed.push(pair),
            _ => {}
        }
    }
    let query = passed.join("&");
    Some(format!("/apis/history.xebec.io/v1{scope}/changes?{query}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn web_ui_forwards_only_allowed_query_parameters_to_the_change_history_api() {
        let check = |query: &str, expect: Option<&str>| {
            let expect = expect.map(|rest| format!("/apis/history.xebec.io/v1/{rest}"));
            assert_eq!(path(query), expect);
        };
        check("diff=true&showSecrets=true", Some("changes?diff=true"));
        check("name=a%26b&namespace=n", Some("namespaces/n/changes?name=a%26b"));
        check("namespace=../n", None);
    }
}
