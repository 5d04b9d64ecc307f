//! The request for the journal of changes, from what the page asks for. Pure.

use api_machinery::dns_subdomain_errors;

/// No other parameter is passed on, so the page cannot ask for the values of Secrets.
const PARAMETERS: [&str; 5] = ["resource", "name", "before", "limit", "diff"];

/// The API's path and query; none if the namespace is invalid.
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
    fn only_known_parameters_reach_the_api() {
        let check = |query: &str, expect: Option<&str>| {
            let expect = expect.map(|rest| format!("/apis/history.xebec.io/v1/{rest}"));
            assert_eq!(path(query), expect);
        };
        check("diff=true&showSecrets=true", Some("changes?diff=true"));
        check(
            "name=a%26b&namespace=n",
            Some("namespaces/n/changes?name=a%26b"),
        );
        check("namespace=../n", None);
    }
}
