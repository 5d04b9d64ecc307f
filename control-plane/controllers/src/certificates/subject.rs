//! Encodes the subject of a signed certificate. It does no I/O.
//!
//! rcgen keeps only one value of each attribute, but a user's certificate has one organization value for each of the user's groups. So the
//! subject is encoded here, and replaces the one in a certificate that rcgen has generated.

use rcgen::{Error, SigningKey};
use x509_parser::asn1_rs::{Any, FromDer, Tag};
use x509_parser::x509::X509Name;

const BIT_STRING: u8 = 0x03;
const OBJECT_IDENTIFIER: u8 = 0x06;
const UTF8_STRING: u8 = 0x0c;
const PRINTABLE_STRING: u8 = 0x13;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;

/// The certificate subject attributes that can have several values, in the order in which Go's X.509 library writes them: country,
/// province, locality, street, postal code, organization and organizational unit. Each is given as the `N` in its OID `2.5.4.N`.
const REPEATED: [u8; 7] = [6, 8, 7, 9, 17, 10, 11];
/// The certificate subject attributes that can have only one value: common name (OID 2.5.4.3) and serial number (2.5.4.5). Each is given as
/// the last component of its OID. If a subject repeats one of them, Go's X.509 parser uses the last value.
const SINGLE: [u8; 2] = [3, 5];
/// The position of the subject in a `TBSCertificate` of version 3 (RFC 5280, 4.1).
const SUBJECT_FIELD: usize = 5;

/// Encodes a certificate's subject in DER, with those attributes of the requested subject that upstream copies. An attribute value that is
/// not readable as text, and that admission therefore cannot check, is left out.
pub(super) fn encode(requested: &X509Name<'_>) -> Vec<u8> {
    let mut names = Vec::new();
    for attribute in REPEATED.into_iter().chain(SINGLE) {
        let oid = [0x55, 0x04, attribute];
        let values = requested.iter_attributes();
        let mut values = Vec::from_iter(values.filter(|v| v.attr_type().as_bytes() == oid));
        if SINGLE.contains(&attribute) {
            values = Vec::from_iter(values.pop());
        }
        for value in values {
            let Ok(text) = value.as_str() else { continue };
            let tag = match value.attr_value().tag() {
                Tag::PrintableString => PRINTABLE_STRING,
                _ => UTF8_STRING,
            };
            let pair = [der(OBJECT_IDENTIFIER, &oid), der(tag, text.as_bytes())];
            names.extend(der(SET, &der(SEQUENCE, &pair.concat())));
        }
    }
    der(SEQUENCE, &names)
}

/// Returns `certificate` with its subject replaced by `subject`, signed again with the issuer's `key`. The certificates and the subject are
/// DER-encoded.
pub(super) fn replace(certificate: &[u8], subject: &[u8], key: &impl SigningKey) -> Result<Vec<u8>, Error> {
    let [content, algorithm, _] = elements(certificate)?[..] else {
        return Err(Error::CouldNotParseCertificate);
    };
    let mut fields = elements(content)?;
    let field = fields.get_mut(SUBJECT_FIELD);
    *field.ok_or(Error::CouldNotParseCertificate)? = subject;
    let content = der(SEQUENCE, &fields.concat());
    // The first byte counts the unused bits.
    let signature = der(BIT_STRING, &[vec![0], key.sign(&content)?].concat());
    Ok(der(SEQUENCE, &[&content[..], algorithm, &signature].concat()))
}

/// Splits a DER-encoded `SEQUENCE` into its elements. Each returned element includes its tag and length.
fn elements(sequence: &[u8]) -> Result<Vec<&[u8]>, Error> {
    let malformed = |_| Error::CouldNotParseCertificate;
    let mut rest = Any::from_der(sequence).map_err(malformed)?.1.data;
    let mut all = Vec::new();
    while !rest.is_empty() {
        let (after, _) = Any::from_der(rest).map_err(malformed)?;
        all.push(&rest[..rest.len() - after.len()]);
        rest = after;
    }
    Ok(all)
}

fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    let digits = content.len().to_be_bytes();
    let digits = &digits[content.len().leading_zeros() as usize / 8..];
    match u8::try_from(content.len()) {
        Ok(length @ ..0x80) => [&[tag, length], content].concat(),
        _ => [&[tag, 0x80 | digits.len() as u8], digits, content].concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subject_of_a_signed_certificate_keeps_all_organizations_but_only_the_last_common_name() {
        const BMP_STRING: u8 = 0x1e;
        // The attributes of a request, which share one set as in the requests of Go.
        let check = |attributes: &[(u8, u8, &str)], expected: &str| {
            let pairs = attributes.iter().flat_map(|(attribute, tag, text)| {
                let oid = der(OBJECT_IDENTIFIER, &[0x55, 0x04, *attribute]);
                der(SEQUENCE, &[oid, der(*tag, text.as_bytes())].concat())
            });
            let requested = der(SEQUENCE, &der(SET, &Vec::from_iter(pairs)));
            let encoded = encode(&X509Name::from_der(&requested).expect("a name").1);
            let (_, subject) = X509Name::from_der(&encoded).expect("a name");
            assert_eq!(subject.to_string(), expected);
        };
        let (name, group) = (|text| (3, UTF8_STRING, text), |text| (10, UTF8_STRING, text));
        check(&[name("jane"), group("a"), group("b"), group("c")], "O=a, O=b, O=c, CN=jane");
        check(&[name("first"), name("last")], "CN=last");
        check(&[name("jane"), (6, PRINTABLE_STRING, "DE")], "C=DE, CN=jane");
        check(&[name("jane"), (12, UTF8_STRING, "a title")], "CN=jane");
        check(&[name("jane"), (10, BMP_STRING, "\0a")], "CN=jane");
        for length in [127, 128, 255, 256, 70_000] {
            let text = "x".repeat(length);
            check(&[(3, UTF8_STRING, &text)], &format!("CN={text}"));
        }
    }
}
