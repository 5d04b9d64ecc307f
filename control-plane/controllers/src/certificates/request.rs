//! Parses a certificate request, and checks whether a kubelet may make it. It does no I/O.

use std::net::IpAddr;

use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::FromDer;

use super::{API_CLIENT, KUBELET_CLIENT, KUBELET_SERVING};
use crate::error::{Error, Outcome};

const NODE_PREFIX: &str = "system:node:";
const NODES_GROUP: &str = "system:nodes";

/// Subject and names of a PKCS#10 request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ParsedCsr {
    pub(super) common_name: String,
    pub(super) organizations: Vec<String>,
    pub(super) dns_names: Vec<String>,
    pub(super) addresses: Vec<IpAddr>,
    pub(super) emails: Vec<String>,
    pub(super) uris: Vec<String>,
}

fn invalid(request: &CertificateSigningRequest, reason: impl std::fmt::Display) -> Error {
    let name = request.metadata.name.as_deref().unwrap_or_default();
    Error::Certificate(format!("unable to parse csr \"{name}\": {reason}"))
}

/// Decodes the request's PEM to DER. The approver and the signer must read the same bytes.
pub(super) fn der(request: &CertificateSigningRequest) -> Outcome<Vec<u8>> {
    let (_, pem) =
        x509_parser::pem::parse_x509_pem(&request.spec.request.0).map_err(|error| invalid(request, error))?;
    match pem.label.as_str() {
        "CERTIFICATE REQUEST" => Ok(pem.contents),
        _ => Err(invalid(request, "PEM block type must be CERTIFICATE REQUEST")),
    }
}

/// Reads the request's subject and names.
pub(super) fn read(request: &CertificateSigningRequest) -> Outcome<ParsedCsr> {
    let der = der(request)?;
    let (_, csr) = X509CertificationRequest::from_der(&der).map_err(|error| invalid(request, error))?;
    let subject = &csr.certification_request_info.subject;
    let text = |value: &x509_parser::x509::AttributeTypeAndValue<'_>| value.as_str().unwrap_or_default().to_owned();
    let mut parsed = ParsedCsr {
        common_name: subject
            .iter_common_name()
            // Of several, Go reads the last one, and the signed certificate gets that one.
            .last()
            .map(text)
            .unwrap_or_default(),
        organizations: subject.iter_organization().map(text).collect(),
        ..ParsedCsr::default()
    };
    let extensions = csr.requested_extensions().into_iter().flatten();
    for extension in extensions {
        let ParsedExtension::SubjectAlternativeName(names) = extension else {
            continue;
        };
        for name in &names.general_names {
            match name {
                GeneralName::DNSName(name) => parsed.dns_names.push((*name).to_owned()),
                GeneralName::IPAddress(bytes) => parsed.addresses.extend(address(bytes)),
                GeneralName::RFC822Name(email) => parsed.emails.push((*email).to_owned()),
                GeneralName::URI(uri) => parsed.uris.push((*uri).to_owned()),
                _ => {}
            }
        }
    }
    Ok(parsed)
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Checks whether `signer` may sign this request at all. The error gives the reason.
pub(super) fn check(signer: &str, parsed: &ParsedCsr, usages: &[String]) -> Result<(), String> {
    match signer {
        API_CLIENT => check_client_usages(usages),
        KUBELET_CLIENT => check_kubelet_client(parsed, usages),
        KUBELET_SERVING => check_kubelet_serving(parsed, usages),
        _ => Err(format!("unrecognized signerName: \"{signer}\"")),
    }
}

fn check_client_usages(usages: &[String]) -> Result<(), String> {
    for usage in usages {
        if !matches!(usage.as_str(), "digital signature" | "key encipherment" | "client auth") {
            return Err(format!("invalid usage for client certificate: {usage}"));
        }
    }
    if usages.iter().any(|usage| usage == "client auth") {
        Ok(())
    } else {
        Err("missing required usage for client certificate: client auth".into())
    }
}

fn check_subject(parsed: &ParsedCsr) -> Result<(), String> {
    if parsed.organizations != [NODES_GROUP] {
        return Err("subject organization is not system:nodes".into());
    }
    if !parsed.common_name.starts_with(NODE_PREFIX) {
        return Err("subject common name does not begin with system:node: ".into());
    }
    Ok(())
}

/// Checks that the requested key usages are exactly `digital signature` and `purpose`, which is `client auth` or `server auth`. They may
/// also include `key encipherment`, which only RSA keys need.
fn check_usages(usages: &[String], purpose: &str) -> Result<(), String> {
    let mut sorted: Vec<&str> = usages.iter().map(String::as_str).collect();
    sorted.sort_unstable();
    let mut full = ["digital signature", "key encipherment", purpose];
    full.sort_unstable();
    let mut without = ["digital signature", purpose];
    without.sort_unstable();
    if sorted == full || sorted == without {
        return Ok(());
    }
    Err(format!("usages did not match [{}]", full.join(" ")))
}

fn check_kubelet_client(parsed: &ParsedCsr, usages: &[String]) -> Result<(), String> {
    check_subject(parsed)?;
    let present = [
        (!parsed.dns_names.is_empty(), "DNS"),
        (!parsed.emails.is_empty(), "Email"),
        (!parsed.addresses.is_empty(), "IP"),
        (!parsed.uris.is_empty(), "URI"),
    ];
    if let Some((_, kind)) = present.iter().find(|(there, _)| *there) {
        return Err(format!("{kind} subjectAltNames are not allowed"));
    }
    check_usages(usages, "client auth")
}

fn check_kubelet_serving(parsed: &ParsedCsr, usages: &[String]) -> Result<(), String> {
    check_subject(parsed)?;
    if parsed.dns_names.is_empty() && parsed.addresses.is_empty() {
        return Err("DNS or IP subjectAltName is required".into());
    }
    if !parsed.emails.is_empty() {
        return Err("Email subjectAltNames are not allowed".into());
    }
    if !parsed.uris.is_empty() {
        return Err("URI subjectAltNames are not allowed".into());
    }
    check_usages(usages, "server auth")
}

/// The node that the request is for.
pub(super) fn node_name(parsed: &ParsedCsr) -> Option<&str> {
    parsed.common_name.strip_prefix(NODE_PREFIX).filter(|name| !name.is_empty())
}

/// Returns whether the requester is the subject of the requested certificate.
pub(super) fn is_self(request: &CertificateSigningRequest, parsed: &ParsedCsr) -> bool {
    request.spec.username.as_deref() == Some(parsed.common_name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_case(signer: &str, change: impl FnOnce(&mut ParsedCsr, &mut Vec<String>), expect: Result<(), &str>) {
        let mut parsed = ParsedCsr {
            common_name: "system:node:n1".into(),
            organizations: vec![NODES_GROUP.into()],
            ..ParsedCsr::default()
        };
        let purpose = if signer == KUBELET_SERVING { "server auth" } else { "client auth" };
        let mut usages = vec!["digital signature".to_owned(), purpose.to_owned()];
        change(&mut parsed, &mut usages);
        assert_eq!(check(signer, &parsed, &usages), expect.map_err(str::to_owned));
    }

    #[test]
    fn kubelet_csr_is_rejected_if_it_asks_for_more_names_or_usages_than_a_kubelet_needs() {
        check_case(KUBELET_CLIENT, |_, _| {}, Ok(()));
        check_case(KUBELET_CLIENT, |_, usages| usages.push("key encipherment".into()), Ok(()));
        let why = "usages did not match [client auth digital signature key encipherment]";
        check_case(KUBELET_CLIENT, |_, usages| usages.push("server auth".into()), Err(why));
        let other = |parsed: &mut ParsedCsr, _: &mut Vec<String>| parsed.organizations.push("system:masters".into());
        check_case(KUBELET_CLIENT, other, Err("subject organization is not system:nodes"));
        let why = "subject common name does not begin with system:node: ";
        check_case(KUBELET_CLIENT, |parsed, _| parsed.common_name = "admin".into(), Err(why));
        let named = |parsed: &mut ParsedCsr, _: &mut Vec<String>| parsed.dns_names.push("n1".into());
        check_case(KUBELET_CLIENT, named, Err("DNS subjectAltNames are not allowed"));
        check_case(KUBELET_SERVING, named, Ok(()));
        check_case(KUBELET_SERVING, |_, _| {}, Err("DNS or IP subjectAltName is required"));
        let why = "invalid usage for client certificate: server auth";
        check_case(API_CLIENT, |_, usages| usages.push("server auth".into()), Err(why));
        check_case("example.com/mine", |_, _| {}, Err("unrecognized signerName: \"example.com/mine\""));
    }
}
