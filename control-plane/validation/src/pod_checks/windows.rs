//! Validation of the options of Windows containers: domain accounts, and host processes that run on the node itself.

use api_machinery::{FieldError, FieldPath, ObjectExt};
use serde_json::Value;

use super::context::{PodContext, each_container};
use crate::checks::Errors;
use crate::names;

const CREDENTIALS_KIB: usize = 64;
const DOMAIN_BYTES: usize = 256;
const USER_BYTES: usize = 104;
const NETBIOS_CHARACTERS: usize = 15;
const DNS_LABEL_BYTES: usize = 63;

/// Validates the `windowsOptions` of a security context.
pub(super) fn options(context: &Value, path: &FieldPath<'_>, errors: &mut Errors) {
    let Some(options) = context.field(&["windowsOptions"]) else {
        return;
    };
    let path = path.child("windowsOptions");
    let text = |field: &str| options.field(&[field]).and_then(Value::as_str);
    if let Some(name) = text("gmsaCredentialSpecName") {
        names::subdomain(name, &path.child("gmsaCredentialSpecName"), errors);
    }
    if let Some(credentials) = text("gmsaCredentialSpec") {
        let detail = match credentials.len() {
            0 => "gmsaCredentialSpec cannot be an empty string".to_owned(),
            bytes if bytes > CREDENTIALS_KIB * 1024 => {
                format!("gmsaCredentialSpec size must be under {CREDENTIALS_KIB} KiB")
            }
            _ => String::new(),
        };
        if !detail.is_empty() {
            let path = path.child("gmsaCredentialSpec");
            errors.push(FieldError::invalid(&path, credentials, detail));
        }
    }
    if let Some(name) = text("runAsUserName") {
        let path = path.child("runAsUserName");
        let problems = account_errors(name).into_iter();
        errors.extend(problems.map(|why| FieldError::invalid(&path, name, why)));
    }
}

/// Returns the errors in a Windows account name of the form `user` or `DOMAIN\user`.
fn account_errors(name: &str) -> Vec<String> {
    let one = |problem: &str| vec![problem.to_owned()];
    if name.is_empty() {
        return one("runAsUserName cannot be an empty string");
    }
    if name.bytes().any(|byte| byte.is_ascii_control()) {
        return one("runAsUserName cannot contain control characters");
    }
    let (domain, user) = match name.split_once('\\') {
        Some((_, rest)) if rest.contains('\\') => {
            return one("runAsUserName cannot contain more than one backslash");
        }
        Some((domain, user)) => (Some(domain), user),
        None => (None, name),
    };
    let mut problems = Vec::new();
    if domain.is_some_and(|domain| domain.len() >= DOMAIN_BYTES) {
        problems.push(format!("runAsUserName's Domain length must be under {DOMAIN_BYTES} characters"));
    }
    if domain.is_some_and(|domain| !is_netbios(domain) && !is_dns(domain)) {
        problems.push("runAsUserName's Domain doesn't match the NetBios nor the DNS format".into());
    }
    if user.is_empty() {
        problems.push("runAsUserName's User cannot be empty".into());
    } else if user.len() > USER_BYTES {
        problems.push(format!("runAsUserName's User length must not be longer than {USER_BYTES} characters"));
    }
    if !user.is_empty() && user.bytes().all(|byte| b". ".contains(&byte)) {
        problems.push("runAsUserName's User cannot contain only periods or spaces".into());
    }
    const FORBIDDEN: &str = r#""/\:;|=,+*?<>@[]"#;
    if user.contains(|character: char| FORBIDDEN.contains(character)) {
        let why = "runAsUserName's User cannot contain the following characters";
        problems.push(format!("{why}: {FORBIDDEN}"));
    }
    problems
}

fn is_netbios(domain: &str) -> bool {
    let length = domain.chars().count();
    (1..=NETBIOS_CHARACTERS).contains(&length)
        && !domain.starts_with('.')
        && !domain.contains(|character: char| r#"\/:*?"<>|"#.contains(character))
}

fn is_dns(domain: &str) -> bool {
    domain.split('.').all(|label| {
        let is_inside = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
        let ends_well = !label.is_empty() && !label.starts_with('-') && !label.ends_with('-');
        ends_well && label.len() <= DNS_LABEL_BYTES && label.bytes().all(is_inside)
    })
}

/// Checks that either all containers or none are host processes, and that host processes use the node's network.
pub(super) fn host_processes(pod_context: &PodContext<'_>, path: &FieldPath<'_>, errors: &mut Errors) {
    const FIELD: [&str; 3] = ["securityContext", "windowsOptions", "hostProcess"];
    let of_pod = pod_context.spec.field(&FIELD).and_then(Value::as_bool);
    let (mut all, mut on_host) = (0, 0);
    each_container(pod_context.spec, path, |container, path| {
        let own = container.field(&FIELD).and_then(Value::as_bool);
        if let (Some(of_pod), Some(own)) = (of_pod, own)
            && of_pod != own
        {
            let detail = format!("pod hostProcess value must be identical if both are specified, was {of_pod}");
            let path = path.child("securityContext.windowsOptions.hostProcess");
            errors.push(FieldError::invalid(&path, own, detail));
        }
        all += 1;
        on_host += u32::from(own.or(of_pod).unwrap_or_default());
    });
    if on_host == 0 {
        return;
    }
    if on_host != all {
        let detail = "If pod contains any hostProcess containers then all containers must be HostProcess containers";
        errors.push(FieldError::invalid(path, "", detail));
    }
    if !pod_context.spec.flag(&["hostNetwork"]) {
        let detail = "hostNetwork must be true if pod contains any hostProcess containers";
        errors.push(FieldError::invalid(&path.child("hostNetwork"), false, detail));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_account_name_must_be_a_valid_user_name_with_an_optional_domain() {
        for (name, expect) in [
            ("ContainerUser", ""),
            (r"CONTOSO\web", ""),
            (r"ad.contoso.com\web", ""),
            ("", "empty string"),
            ("a\tb", "control characters"),
            (r"a\b\c", "more than one backslash"),
            (r".a:b\web", "Domain doesn't match"),
            (r"a\", "User cannot be empty"),
            (". .", "only periods or spaces"),
            ("a@b", "following characters"),
        ] {
            let problems = account_errors(name);
            assert_eq!(problems.len(), usize::from(!expect.is_empty()), "{name}: {problems:?}");
            assert!(problems.concat().contains(expect), "{name}: {problems:?}");
        }
    }
}
