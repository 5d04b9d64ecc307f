//! Signs approved requests with the cluster's CA.
//!
//! Upstream: `pkg/controller/certificates/signer`.

use std::sync::Arc;
use std::time::Duration;

use api_client::{Informer, ObjectKey};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dyn_async::dyn_async;
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use rcgen::{
    CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType, SubjectPublicKeyInfo,
};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::FromDer;

use super::request::{ParsedCsr, check, der, read};
use super::{API_CLIENT, KUBELET_CLIENT, KUBELET_SERVING, NAMES_OMITTED, has_condition, is_issued, subject};
use crate::context::{Context, Controller, Queue, enqueue_on_change};
use crate::error::{Error, Outcome};
use crate::options::SigningAuthority;

/// The minimum lifetime of an issued certificate.
const SHORTEST: Duration = Duration::from_secs(600);
/// The minimum time by which a new certificate is backdated, so that machines whose clocks are behind still accept it.
const BACKDATE: SignedDuration = SignedDuration::from_secs(300);
/// The lifetime below which an issued certificate counts as short-lived and expires after its full lifetime. A certificate with a longer
/// lifetime expires [`BACKDATE`] earlier than requested.
const SHORT: Duration = Duration::from_secs(8 * 3600);

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let requests = context.informer::<CertificateSigningRequest>();
    enqueue_on_change(&requests, queue);
    Arc::new(Signing { context: context.clone(), requests })
}

struct Signing {
    context: Context,
    requests: Informer<CertificateSigningRequest>,
}

#[dyn_async]
impl Controller for Signing {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(request) = self.requests.get(key) else {
            return Ok(());
        };
        let ours = [API_CLIENT, KUBELET_CLIENT, KUBELET_SERVING].contains(&request.spec.signer_name.as_str());
        let Some(authority) = self.context.options.signing_authority.as_ref().filter(|_| ours) else {
            return Ok(());
        };
        if !has_condition(&request, "Approved")
            || has_condition(&request, "Denied")
            || has_condition(&request, "Failed")
            || is_issued(&request)
        {
            return Ok(());
        }
        let mut parsed = read(&request)?;
        let usages = request.spec.usages.as_deref().unwrap_or_default();
        let mut changed = (*request).clone();
        let status = changed.status.get_or_insert_default();
        let now = self.context.now();
        match check(&request.spec.signer_name, &parsed, usages) {
            Err(message) => status.conditions.get_or_insert_default().push(failure(message, now)),
            Ok(()) => {
                let lifetime = lifetime(request.spec.expiration_seconds, self.context.options.signing_duration);
                let period = validity(lifetime, now, end_of(authority)?)?;
                omit_names(&request, &mut parsed);
                let signed = sign(authority, &der(&request)?, &parsed, usages, period);
                let certificate =
                    signed.map_err(|error| Error::Certificate(format!("error auto signing csr: {error}")))?;
                status.certificate = Some(ByteString(certificate.into_bytes()));
            }
        }
        self.context.client.send_status(&changed, &changed.status).await?;
        Ok(())
    }
}

/// Removes from `parsed` the DNS names and IP addresses that the approver has listed as omitted in a condition of `request`.
fn omit_names(request: &CertificateSigningRequest, parsed: &mut ParsedCsr) {
    let conditions = request.status.iter().flat_map(|s| &s.conditions).flatten();
    let omitted: Vec<&str> = conditions
        .filter(|condition| condition.type_ == NAMES_OMITTED)
        .flat_map(|condition| condition.message.iter().flat_map(|names| names.split(' ')))
        .collect();
    let is_kept = |name: &str| !omitted.contains(&name);
    parsed.dns_names.retain(|name| is_kept(name));
    parsed.addresses.retain(|ip| is_kept(&ip.to_string()));
}

fn failure(message: String, now: Timestamp) -> CertificateSigningRequestCondition {
    CertificateSigningRequestCondition {
        type_: "Failed".into(),
        status: "True".into(),
        reason: Some("SignerValidationFailure".into()),
        message: Some(message),
        last_update_time: Some(Time(now)),
        last_transition_time: Some(Time(now)),
    }
}

fn lifetime(asked_seconds: Option<i32>, longest: Duration) -> Duration {
    let parsed = asked_seconds.map(|seconds| Duration::from_secs(u64::try_from(seconds).unwrap_or(0)));
    parsed.map_or(longest, |parsed| parsed.max(SHORTEST).min(longest))
}

/// Signs a certificate and returns it as PEM. Subject, names and key come from the request, whose other extensions are ignored.
fn sign(
    authority: &SigningAuthority,
    request_der: &[u8],
    names: &ParsedCsr,
    usages: &[String],
    (not_before, not_after): (Timestamp, Timestamp),
) -> Result<String, rcgen::Error> {
    let key = KeyPair::from_pem(&authority.key_pem)?;
    let issuer = Issuer::from_ca_cert_pem(&authority.certificate_pem, &key)?;
    let (_, request) =
        X509CertificationRequest::from_der(request_der).map_err(|_| rcgen::Error::CouldNotParseCertificationRequest)?;
    request.verify_signature().map_err(|_| rcgen::Error::InvalidCertificationRequestSignature)?;
    let requested = &request.certification_request_info;
    let public_key = SubjectPublicKeyInfo::from_der(requested.subject_pki.raw)?;
    let mut params = CertificateParams::default();
    params.serial_number = Some(rand::random::<[u8; 16]>().to_vec().into());
    params.subject_alt_names = alternative_names(names)?;
    params.is_ca = IsCa::ExplicitNoCa;
    params.use_authority_key_identifier_extension = true;
    for usage in usages {
        match usage.as_str() {
            "digital signature" | "signing" => params.key_usages.push(KeyUsagePurpose::DigitalSignature),
            "key encipherment" => params.key_usages.push(KeyUsagePurpose::KeyEncipherment),
            "key agreement" => params.key_usages.push(KeyUsagePurpose::KeyAgreement),
            "client auth" => params.insert_extended_key_usage(ExtendedKeyUsagePurpose::ClientAuth),
            "server auth" => params.insert_extended_key_usage(ExtendedKeyUsagePurpose::ServerAuth),
            // Every other usage was refused by the check of the signer.
            _ => {}
        }
    }
    let time = |at: Timestamp| -> std::time::SystemTime { at.into() };
    params.not_before = time(not_before).into();
    params.not_after = time(not_after).into();
    let draft = params.signed_by(&public_key, &issuer)?;
    let certificate = subject::replace(draft.der(), &subject::encode(&requested.subject), &key)?;
    Ok(pem(&certificate) + &authority.chain_pem)
}

fn alternative_names(parsed: &ParsedCsr) -> Result<Vec<SanType>, rcgen::Error> {
    let mut all = Vec::new();
    for name in &parsed.dns_names {
        all.push(SanType::DnsName(name.as_str().try_into()?));
    }
    for email in &parsed.emails {
        all.push(SanType::Rfc822Name(email.as_str().try_into()?));
    }
    all.extend(parsed.addresses.iter().copied().map(SanType::IpAddress));
    for uri in &parsed.uris {
        all.push(SanType::URI(uri.as_str().try_into()?));
    }
    Ok(all)
}

/// Returns the time at which the CA's certificate expires.
fn end_of(authority: &SigningAuthority) -> Outcome<Timestamp> {
    let invalid = || Error::Certificate("the signer's certificate is invalid".into());
    let (_, block) = parse_x509_pem(authority.certificate_pem.as_bytes()).map_err(|_| invalid())?;
    let certificate = block.parse_x509().map_err(|_| invalid())?;
    let second = certificate.validity().not_after.timestamp();
    // The last day of the year 9999, which stands for no end, is outside the range of timestamps.
    Ok(Timestamp::from_second(second).unwrap_or(Timestamp::MAX))
}

/// Returns the start and the end of a certificate, which does not outlive its CA. Fails if the CA has expired.
fn validity(lifetime: Duration, now: Timestamp, ca_end: Timestamp) -> Outcome<(Timestamp, Timestamp)> {
    if ca_end <= now {
        let message = format!("the signer has expired: NotAfter={ca_end}");
        return Err(Error::Certificate(message));
    }
    // A week for a node's certificate, so that a leader whose clock is hours ahead does not lock the node out. The share shrinks with
    // the CA's remaining time, or a new certificate would be due for renewal at once.
    let granted = lifetime.min(ca_end.duration_since(now).unsigned_abs());
    let share = SignedDuration::try_from(granted / 50).unwrap_or(BACKDATE);
    let end = now + SignedDuration::try_from(lifetime).unwrap_or_default();
    let end = if lifetime < SHORT { end } else { end - BACKDATE };
    Ok((now - share.max(BACKDATE), end.min(ca_end)))
}

fn pem(certificate: &[u8]) -> String {
    // 48 bytes make the 64 characters of a line.
    let lines = certificate.chunks(48).map(|line| STANDARD.encode(line));
    let lines = Vec::from_iter(lines).join("\n");
    format!("-----BEGIN CERTIFICATE-----\n{lines}\n-----END CERTIFICATE-----\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{BasicConstraints, CustomExtension, DnType, PublicKeyData};
    use std::collections::BTreeSet;

    fn authority() -> SigningAuthority {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "ca");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).expect("a certificate");
        SigningAuthority { certificate_pem: certificate.pem(), key_pem: key.serialize_pem(), chain_pem: String::new() }
    }

    /// Returns a DER-encoded certificate signing request. Its subject has two groups, and it has an X.509 extension that the signer does
    /// not know.
    fn request(key: &KeyPair) -> Vec<u8> {
        let mut params = CertificateParams::default();
        let name = &mut params.distinguished_name;
        name.push(DnType::CommonName, "jane");
        name.push(DnType::OrganizationName, "a");
        name.push(DnType::CustomDnType(vec![2, 5, 4, 10]), "b");
        let unknown = CustomExtension::from_oid_content(&[1, 2, 3], vec![5, 0]);
        params.custom_extensions.push(unknown);
        let request = params.serialize_request(key).expect("a request");
        request.der().to_vec()
    }

    #[test]
    fn a_signed_certificate_contains_only_the_requested_subject_names_and_usages() {
        let usages = ["digital signature".to_owned(), "server auth".to_owned()];
        let names = ParsedCsr { dns_names: vec!["n1".into()], ..ParsedCsr::default() };
        let authority = authority();
        let (_, ca) = parse_x509_pem(authority.certificate_pem.as_bytes()).expect("PEM");
        let ca = ca.parse_x509().expect("a certificate");
        let mut serials = BTreeSet::new();
        let keys = [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384, &rcgen::PKCS_ED25519]
            .map(|algorithm| KeyPair::generate_for(algorithm).expect("a key"));
        for key in keys.iter().chain(&keys) {
            let period = (Timestamp::UNIX_EPOCH, Timestamp::UNIX_EPOCH + BACKDATE);
            let pem = sign(&authority, &request(key), &names, &usages, period).expect("signed");
            let (_, block) = parse_x509_pem(pem.as_bytes()).expect("PEM");
            let certificate = block.parse_x509().expect("a certificate");
            assert_eq!(certificate.verify_signature(Some(ca.public_key())), Ok(()));
            assert_eq!(certificate.subject().to_string(), "O=a, O=b, CN=jane");
            assert_eq!(certificate.issuer().to_string(), "CN=ca");
            assert_eq!(certificate.public_key().raw, key.subject_public_key_info());
            let purposes = certificate.extended_key_usage().expect("valid");
            let purposes = purposes.expect("there").value;
            assert!(purposes.server_auth && !purposes.client_auth);
            assert!(!certificate.is_ca());
            let mut extensions = certificate.iter_extensions();
            assert!(extensions.all(|extension| extension.oid.to_id_string() != "1.2.3"));
            assert!(serials.insert(certificate.serial.clone()));
        }
    }

    #[test]
    fn a_short_lived_certificate_gets_its_full_requested_lifetime() {
        for (seconds, expected) in [(600, (-300, 600)), (28_799, (-575, 28_799)), (28_800, (-576, 28_500))] {
            let lifetime = Duration::from_secs(seconds);
            let (from, to) = validity(lifetime, Timestamp::UNIX_EPOCH, Timestamp::MAX).expect("a valid CA");
            assert_eq!((from.as_second(), to.as_second()), expected);
        }
    }

    #[test]
    fn a_certificate_does_not_outlive_its_ca() {
        let ca_end = end_of(&authority()).expect("a certificate");
        // The default of rcgen.
        assert_eq!(ca_end.to_string(), "4096-01-01T00:00:00Z");
        let year = Duration::from_secs(365 * 24 * 3600);
        for (left, expected) in [(100_000, Some((-2000, 100_000))), (1, Some((-300, 1))), (0, None), (-1, None)] {
            let now = ca_end - SignedDuration::from_secs(left);
            let offset = |time: Timestamp| time.as_second() - now.as_second();
            let period = validity(year, now, ca_end).ok();
            assert_eq!(period.map(|(from, to)| (offset(from), offset(to))), expected, "{left}");
        }
    }

    #[test]
    fn requested_certificate_lifetime_is_clamped_between_ten_minutes_and_the_signers_maximum() {
        let year = Duration::from_secs(365 * 24 * 3600);
        let check = |parsed, expect| assert_eq!(lifetime(parsed, year).as_secs(), expect);
        check(None, year.as_secs());
        check(Some(7200), 7200);
        check(Some(1), 600);
        check(Some(i32::MAX), year.as_secs());
    }
}
