//! Tests that server and client certificate chains get the same verdicts as from Go's `crypto/x509`.

use rcgen::ExtendedKeyUsagePurpose::{Any, ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnType, GeneralSubtree, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, NameConstraints, date_time_ymd,
};
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::ServerName;
use rustls::pki_types::pem::PemObject;

use super::*;
use crate::CaVerifier;

type Change = fn(&mut CertificateParams);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Part {
    Root,
    Intermediate,
    Leaf,
}
use Part::{Intermediate, Leaf, Root};

fn critical(oid: &[u64], content: &[u8]) -> Vec<CustomExtension> {
    let mut extension = CustomExtension::from_oid_content(oid, content.to_vec());
    extension.set_criticality(true);
    vec![extension]
}

/// Returns whether a chain of three certificates with one part changed is accepted for a server, and for a client.
fn verdicts(changed: Part, change: Change) -> (bool, bool) {
    let params = |part: Part| {
        let names = Vec::from_iter((part == Leaf).then(|| "hook.example.org".to_owned()));
        let mut params = CertificateParams::new(names).expect("a name");
        params.distinguished_name.push(DnType::CommonName, format!("{part:?}"));
        if part != Leaf {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        }
        if part == changed {
            change(&mut params);
        }
        params
    };
    let [root_key, middle_key, leaf_key] = [(); 3].map(|()| KeyPair::generate().expect("a key"));
    let root = params(Root).self_signed(&root_key).expect("signed");
    let middle = params(Intermediate).signed_by(&middle_key, &Issuer::new(params(Root), root_key));
    let leaf = params(Leaf).signed_by(&leaf_key, &Issuer::new(params(Intermediate), middle_key));
    let (middle, leaf) = ([middle.expect("signed").der().clone()], leaf.expect("signed"));

    let (name, now) = (ServerName::try_from("hook.example.org").expect("a name"), UnixTime::now());
    let verifier = CaVerifier::new(root.pem().as_bytes()).expect("a bundle");
    let server = verifier.verify_server_cert(leaf.der(), &middle, &name, &[], now);
    let client = TrustedCas::new([root.der().clone()]).verify(leaf.der(), &middle, Usage::Client, now);
    (server.is_ok(), client.is_ok())
}

#[test]
fn certificate_chains_are_accepted_or_rejected_like_go_x509_verification() {
    const ALL: &[Part] = &[Root, Intermediate, Leaf];
    const CAS: &[Part] = &[Root, Intermediate];
    const ANY_POLICY: &[u8] = &[0x30, 8, 0x30, 6, 0x06, 4, 0x55, 0x1d, 0x20, 0];
    let (both, neither) = ((true, true), (false, false));
    #[rustfmt::skip]
    let table: &[(&str, &[Part], Change, _)] = &[
        ("unchanged", &[Leaf], |_| {}, both),
        ("expired", ALL, |p| p.not_after = date_time_ymd(2001, 1, 1), neither),
        ("not valid yet", ALL, |p| p.not_before = date_time_ymd(3001, 1, 1), neither),
        ("for servers", ALL, |p| p.extended_key_usages = vec![ServerAuth], (true, false)),
        ("for clients", ALL, |p| p.extended_key_usages = vec![ClientAuth], (false, true)),
        ("for any usage", ALL, |p| p.extended_key_usages = vec![Any], both),
        ("critical policies", ALL, |p| p.custom_extensions = critical(&[2, 5, 29, 32], ANY_POLICY), both),
        ("unknown critical extension", ALL, |p| p.custom_extensions = critical(&[1, 2, 3, 4], &[5, 0]), neither),
        ("CA:FALSE", CAS, |p| p.is_ca = IsCa::ExplicitNoCa, neither),
        ("no basic constraints", CAS, |p| p.is_ca = IsCa::NoCa, neither),
        ("no keyCertSign", CAS, |p| p.key_usages = vec![KeyUsagePurpose::DigitalSignature], neither),
        ("keyCertSign", CAS, |p| p.key_usages = vec![KeyUsagePurpose::KeyCertSign], both),
        ("path length 0", &[Root], |p| p.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)), neither),
        ("path length 0", &[Intermediate], |p| p.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)), both),
        ("path length 1", &[Root], |p| p.is_ca = IsCa::Ca(BasicConstraints::Constrained(1)), both),
        ("CA:TRUE", &[Leaf], |p| p.is_ca = IsCa::Ca(BasicConstraints::Unconstrained), both),
        ("no names", &[Leaf], |p| p.subject_alt_names.clear(), (false, true)),
        ("for other domains", CAS, |p| p.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName("example.com".into())],
            excluded_subtrees: Vec::new(),
        }), neither),
    ];
    for (what, parts, change, expected) in table {
        for part in *parts {
            assert_eq!(verdicts(*part, *change), *expected, "{part:?}: {what}");
        }
    }
}

/// Checks that X.509 version 1 certificates are verified. They come from `openssl x509 -req` without extensions, and the CA is version 1
/// too.
#[test]
fn certificates_of_version_one_are_verified() {
    let pem = CertificateDer::pem_slice_iter(include_bytes!("version_one.pem"));
    let [ca, user] = <[_; 2]>::try_from(Vec::from_iter(pem.flatten())).expect("two certificates");
    let parsed = parse(&user).expect("a certificate");
    assert_eq!(parsed.version(), X509Version::V1);
    let issued = u64::try_from(parsed.validity().not_before.timestamp()).expect("a time");
    let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(issued + 60));
    let cas = TrustedCas::new([ca]);
    assert_eq!(cas.verify(&user, &[], Usage::Client, now), Ok(()));
    assert!(ParsedCertificate::try_from(&crate::normalized::with_parsable_key(&user)).is_ok());

    // The copy that webpki sees hides no change of the original.
    for at in 0..user.len() {
        let mut changed = user.to_vec();
        changed[at] ^= 1;
        assert!(cas.verify(&changed.into(), &[], Usage::Client, now).is_err(), "byte {at}");
    }
}
