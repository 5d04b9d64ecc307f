//! Reads the subject and the names of a certificate request.

use std::net::IpAddr;

use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::FromDer;

use super::PkiError;

/// The subject and names that a certificate request asks for. The request's own signature has been verified.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CsrSummary {
    pub common_name: String,
    pub organizations: Vec<String>,
    pub dns_names: Vec<String>,
    pub ip_addresses: Vec<IpAddr>,
    pub email_addresses: Vec<String>,
    pub uris: Vec<String>,
}

/// Reads a PKCS#10 request in PEM and verifies that it was signed with the key that it names.
pub fn parse_csr(pem: &[u8]) -> Result<CsrSummary, PkiError> {
    let invalid = |reason: &str| PkiError::Request(reason.to_owned());
    let (_, block) = parse_x509_pem(pem).map_err(|_| invalid("PEM block type must be CERTIFICATE REQUEST"))?;
    if block.label != "CERTIFICATE REQUEST" {
        return Err(invalid("PEM block type must be CERTIFICATE REQUEST"));
    }
    let (_, csr) = X509CertificationRequest::from_der(&block.contents).map_err(|e| invalid(&e.to_string()))?;
    csr.verify_signature().map_err(|_| invalid("the signature does not match the public key"))?;
    let subject = &csr.certification_request_info.subject;
    let mut summary = CsrSummary {
        common_name: subject
            .iter_common_name()
            // Of several, Go reads the last one, and the signed certificate gets that one.
            .last()
            .and_then(|n| n.as_str().ok())
            .unwrap_or_default()
            .into(),
        organizations: subject.iter_organization().filter_map(|n| n.as_str().ok().map(String::from)).collect(),
        ..CsrSummary::default()
    };
    for extension in csr.requested_extensions().into_iter().flatten() {
        let ParsedExtension::SubjectAlternativeName(names) = extension else {
            continue;
        };
        for name in &names.general_names {
            match name {
                GeneralName::DNSName(name) => summary.dns_names.push((*name).into()),
                GeneralName::IPAddress(bytes) => summary.ip_addresses.extend(address(bytes)),
                GeneralName::RFC822Name(name) => summary.email_addresses.push((*name).into()),
                GeneralName::URI(uri) => summary.uris.push((*uri).into()),
                _ => {}
            }
        }
    }
    Ok(summary)
}

/// Parses an IP address of a certificate, which has 4 or 16 bytes.
pub(super) fn address(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}
