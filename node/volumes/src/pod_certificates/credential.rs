//! A pod's private key with its certificate, the volume files that are derived from them, and their renewal time. It does no I/O.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::certificates::v1::PodCertificateRequest;
use k8s_openapi::api::core::v1::PodCertificateProjection;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::error::CertificateError;
use crate::pem;

/// The maximum random delay of a certificate renewal, as in the kubelet. It spreads the requests of pods that started together.
const MAX_JITTER_SECONDS: u16 = 300;
/// How overdue a certificate's renewal must be before a warning is reported.
const OVERDUE: SignedDuration = SignedDuration::from_mins(10);

#[derive(Serialize, Deserialize)]
pub(crate) struct Credential {
    /// The private key in PKCS #8 format, encoded as PEM.
    key: String,
    /// The certificate and its intermediates in PEM.
    chain: String,
    pub(super) refresh_at: Timestamp,
    not_after: Timestamp,
}

impl Credential {
    /// Returns the credential that the signer has issued in `request` for the private key `key`, or an error if the request was denied or
    /// has failed. Returns `None` if the signer has not answered yet.
    pub(super) fn from_answer(request: &PodCertificateRequest, key: &str) -> Option<Result<Self, CertificateError>> {
        let status = request.status.as_ref()?;
        let mut conditions = status.conditions.iter().flatten();
        let answer = conditions.find(|c| matches!(c.type_.as_str(), "Issued" | "Denied" | "Failed"))?;
        if answer.type_ != "Issued" {
            let (namespace, name) = (&request.metadata.namespace, &request.metadata.name);
            return Some(Err(CertificateError::Refused {
                request: format!("{}/{}", namespace.as_deref()?, name.as_deref()?),
                is_denied: answer.type_ == "Denied",
                reason: answer.reason.clone(),
                message: answer.message.clone(),
            }));
        }
        let chain: String = pem::certificates(status.certificate_chain.as_deref()?).collect();
        let hash = Sha256::digest(&chain);
        let jitter = u16::from_be_bytes([hash[0], hash[1]]) % MAX_JITTER_SECONDS;
        Some(Ok(Self {
            key: key.to_owned(),
            chain,
            refresh_at: after(status.begin_refresh_at.as_ref()?.0, SignedDuration::from_secs(jitter.into())),
            not_after: status.not_after.as_ref()?.0,
        }))
    }

    /// Returns the path and the content of each key or certificate file that the `podCertificate` source of a projected volume requests.
    pub(crate) fn files(&self, source: &PodCertificateProjection) -> Vec<(String, String)> {
        let all = [
            (&source.credential_bundle_path, format!("{}{}", self.key, self.chain)),
            (&source.key_path, self.key.clone()),
            (&source.certificate_chain_path, self.chain.clone()),
        ];
        let wanted = all.into_iter().filter_map(|(path, text)| Some((path.clone()?, text)));
        wanted.filter(|(path, _)| !path.is_empty()).collect()
    }

    pub(super) fn freshness(&self, now: Timestamp) -> &'static str {
        if now > self.not_after {
            "expired"
        } else if now > after(self.refresh_at, OVERDUE) {
            "overdue_for_refresh"
        } else {
            "fresh"
        }
    }

    /// Returns the warnings to report if this certificate is not renewed, ordered by time. Each holds the time at which it is due, its
    /// reason and its message.
    pub(super) fn warnings(&self) -> [(Timestamp, &'static str, &'static str); 2] {
        let mut warnings = [
            (after(self.refresh_at, OVERDUE), "CertificateOverdueForRefresh", "PodCertificate refresh overdue"),
            (self.not_after, "CertificateExpired", "PodCertificate expired"),
        ];
        warnings.sort();
        warnings
    }
}

fn after(time: Timestamp, duration: SignedDuration) -> Timestamp {
    time.checked_add(duration).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const CHAIN: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";

    fn answer(condition: &str) -> Option<Result<Credential, CertificateError>> {
        let condition = json!({"type": condition, "status": "True", "reason": "R", "message": "m", "lastTransitionTime": "1970-01-01T00:00:00Z"});
        let request = json!({"metadata": {"namespace": "n", "name": "r"}, "status": {"conditions": [condition],
            "certificateChain": format!("A comment\n{CHAIN}"), "beginRefreshAt": "1970-01-01T01:00:00Z", "notAfter": "1970-01-01T02:00:00Z"}});
        Credential::from_answer(&serde_json::from_value(request).unwrap(), "KEY\n")
    }

    #[test]
    fn error_for_a_denied_or_failed_certificate_request_has_its_name_and_the_signers_reason() {
        let error = |condition| answer(condition).unwrap().err().unwrap().to_string();
        assert_eq!(error("Denied"), r#"PodCertificateRequest n/r was denied, reason="R", message="m""#);
        assert_eq!(error("Failed"), r#"PodCertificateRequest n/r failed, reason="R", message="m""#);
        assert!(answer("Other").is_none());
    }

    #[test]
    fn issued_pod_certificate_yields_the_requested_files_and_its_refresh_and_warning_times() {
        let credential = answer("Issued").unwrap().unwrap();
        let source = json!({"credentialBundlePath": "both", "keyPath": "", "certificateChainPath": "chain"});
        let files = credential.files(&serde_json::from_value(source).unwrap());
        assert_eq!(files, [("both".to_owned(), format!("KEY\n{CHAIN}")), ("chain".to_owned(), CHAIN.to_owned())]);
        let refresh = credential.refresh_at.as_second();
        assert!((3600..3900).contains(&refresh), "{refresh}");
        assert_eq!(credential.warnings().map(|(at, ..)| at.as_second()), [refresh + 600, 7200]);
    }

    #[test]
    fn pod_certificate_that_is_not_renewed_is_reported_as_overdue_and_then_as_expired() {
        let credential = answer("Issued").unwrap().unwrap();
        let at = |minutes: i64| credential.freshness(Timestamp::from_second(minutes * 60).unwrap());
        assert_eq!([65, 90, 121].map(at), ["fresh", "overdue_for_refresh", "expired"]);
    }
}
