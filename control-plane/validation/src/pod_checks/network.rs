//! Validation of a pod's host name and DNS settings.

use api_machinery::{FieldError, FieldPath, ObjectExt, underscored_subdomain_errors};
use serde_json::Value;

use crate::addresses::legacy_ip;
use crate::checks::{Errors, invalid_each};
use crate::names;

/// The maximum number of nameservers, which is the limit of the resolver in Linux's C library.
const MAX_SERVERS: usize = 3;
const MAX_SEARCHES: usize = 32;
const MAX_SEARCH_CHARACTERS: usize = 2048;
const HOST_NAME_BYTES: usize = 64;

pub(super) fn dns(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let config = spec.field(&["dnsConfig"]);
    if spec.text(&["dnsPolicy"]) == "None" {
        let missing = match config {
            None => Some((*path, "must provide `dnsConfig` when `dnsPolicy` is None")),
            Some(config) if config.list(&["nameservers"]).is_empty() => {
                Some((path.child("nameservers"), "must provide at least one DNS nameserver when `dnsPolicy` is None"))
            }
            Some(_) => None,
        };
        if let Some((path, detail)) = missing {
            errors.push(FieldError::required(&path, detail));
            return;
        }
    }
    let Some(config) = config else { return };
    let (servers, servers_path) = (config.list(&["nameservers"]), path.child("nameservers"));
    if servers.len() > MAX_SERVERS {
        let detail = format!("must not have more than {MAX_SERVERS} nameservers");
        errors.push(FieldError::invalid(&servers_path, servers, detail));
    }
    for (i, server) in servers.iter().enumerate() {
        legacy_ip(server.as_str().unwrap_or_default(), &servers_path.index(i), errors);
    }
    searches(config.list(&["searches"]), &path.child("searches"), errors);
    let list = path.child("options");
    for (i, option) in config.list(&["options"]).iter().enumerate() {
        if option.text(&["name"]).is_empty() {
            errors.push(FieldError::required(&list.index(i), "must not be empty"));
        }
    }
}

fn searches(searches: &[Value], path: &FieldPath<'_>, errors: &mut Errors) {
    if searches.len() > MAX_SEARCHES {
        let detail = format!("must not have more than {MAX_SEARCHES} search paths");
        errors.push(FieldError::invalid(path, searches, detail));
    }
    let texts = || searches.iter().filter_map(Value::as_str);
    let spaces = searches.len().saturating_sub(1);
    if texts().map(str::len).sum::<usize>() + spaces > MAX_SEARCH_CHARACTERS {
        let detail =
            format!("must not have more than {MAX_SEARCH_CHARACTERS} characters (including spaces) in the search list");
        errors.push(FieldError::invalid(path, searches, detail));
    }
    for (i, search) in texts().enumerate().filter(|(_, search)| *search != ".") {
        let domain = search.strip_suffix('.').unwrap_or(search);
        let messages = underscored_subdomain_errors(domain);
        invalid_each(&path.index(i), domain, messages, errors);
    }
}

/// Validates `hostnameOverride`, which sets the host name inside a pod regardless of the pod's other name fields.
pub(super) fn own_host_name(spec: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let Some(name) = spec.field(&["hostnameOverride"]).and_then(Value::as_str) else {
        return;
    };
    let path = path.child("hostnameOverride");
    for other in ["setHostnameAsFQDN", "hostNetwork"] {
        if spec.flag(&[other]) {
            let detail = format!("may not be specified when {other} is true");
            errors.push(FieldError::forbidden(&path, detail));
        }
    }
    if name.len() > HOST_NAME_BYTES {
        errors.push(FieldError::too_long(&path, HOST_NAME_BYTES));
    }
    names::subdomain(name, &path, errors);
}

pub(super) fn host_aliases(spec: &Value, list: &FieldPath<'_>, errors: &mut Errors) {
    for (i, alias) in spec.list(&["hostAliases"]).iter().enumerate() {
        let path = list.index(i);
        legacy_ip(alias.text(&["ip"]), &path.child("ip"), errors);
        let list = path.child("hostnames");
        let names = alias.list(&["hostnames"]).iter().filter_map(Value::as_str);
        for (j, name) in names.enumerate() {
            names::subdomain(name, &list.index(j), errors);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pod_dns_policy_and_config_are_validated() {
        let servers = |count: usize| vec!["192.0.2.1"; count];
        for (spec, expect) in [
            (json!({"dnsPolicy": "None"}), "dns: Required value: must provide `dnsConfig` when `dnsPolicy` is None"),
            (
                json!({"dnsPolicy": "None", "dnsConfig": {}}),
                "dns.nameservers: Required value: must provide at least one DNS nameserver when `dnsPolicy` is None",
            ),
            (json!({"dnsConfig": {"nameservers": servers(3), "searches": [".", "_a.b."]}}), ""),
            (
                json!({"dnsConfig": {"nameservers": servers(4)}}),
                "dns.nameservers: Invalid value: [\"192.0.2.1\",\"192.0.2.1\",\"192.0.2.1\",\"192.0.2.1\"]: must not have more \
                 than 3 nameservers",
            ),
            (json!({"dnsConfig": {"options": [{"value": "2"}]}}), "dns.options[0]: Required value: must not be empty"),
        ] {
            let mut errors = Errors::new();
            dns(&spec, &FieldPath::root("dns"), &mut errors);
            let texts: Vec<String> = errors.iter().map(ToString::to_string).collect();
            assert_eq!(texts.concat(), expect, "{spec}");
        }
    }
}
