//! Tests of a CA rotation, as seen by clients that trust the old CA, the new CA, or both.

use std::path::Path;

use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::UnixTime;
use tls_verify::ReloadableCaVerifier;

use super::super::client_trust::{ClientTrust, PeerCertificate};
use super::super::{Pki, files};
use super::*;

type Der = CertificateDer<'static>;

fn chain(pem: &str) -> Vec<Der> {
    let found = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>();
    found.expect("certificates")
}

fn read_rotated(dir: &Path) -> RotatedFiles {
    let mut held = RotatedFiles::new();
    for name in ROTATED_FILES {
        if let Some(text) = files::read_if_there(&dir.join(name)).expect("readable") {
            held.insert(name.to_owned(), text);
        }
    }
    held
}

/// Applies a rotation step to the files in `dir`, as a master does when it learns of the step.
fn step(pki: &Pki, dir: &Path, what: Rotated, step: RotationStep) -> Result<(), String> {
    let after = rotate(&read_rotated(dir), what, step, SystemTime::now()).map_err(|error| error.to_string())?;
    for name in ROTATED_FILES {
        match after.get(name) {
            Some(text) => files::write(&dir.join(name), text.as_bytes(), files::PRIVATE).expect("written"),
            None => drop(std::fs::remove_file(dir.join(name))),
        }
    }
    pki.reload().expect("taken over");
    Ok(())
}

/// Returns whether a client that trusts only `ca` accepts the API server's certificate in `dir`.
fn believes(ca: &Der, dir: &Path) -> bool {
    let shown = chain(&files::read(&dir.join("apiserver.crt")).expect("a certificate"));
    let roots = ReloadableCaVerifier::new(std::slice::from_ref(ca)).expect("roots");
    let name = "kubernetes.default".try_into().expect("a name");
    roots.verify_server_cert(&shown[0], &shown[1..], &name, &[], UnixTime::now()).is_ok()
}

fn is_client(trust: &ClientTrust, certificate: &str) -> bool {
    matches!(trust.verify(&chain(certificate), UnixTime::now()), PeerCertificate::Client(_))
}

#[test]
fn old_and_new_ca_are_both_trusted_until_the_rotation_finishes() {
    use RotationStep::{Begin, Finish, Revert};
    let directory = tempfile::tempdir().expect("directory");
    let dir = directory.path();
    let pki = pki(dir);
    let trust = pki.client_trust().expect("trust");
    let ca = |what| step(&pki, dir, Rotated::Ca, what);
    let (old_ca, old_admin) = (pki.ca_der(), pki.admin().expect("admin").certificate);
    assert_eq!(ca(Finish), Err("no rotation is in progress".to_owned()));
    assert_eq!(ca(Revert), Err("no rotation is in progress".to_owned()));

    ca(Begin).expect("begun");
    let (new_ca, new_admin) = (pki.ca_der(), pki.admin().expect("admin").certificate);
    assert_ne!(old_ca, new_ca);
    assert!(believes(&old_ca, dir) && believes(&new_ca, dir));
    assert!(is_client(&trust, &old_admin) && is_client(&trust, &new_admin));
    // A master that has not heard of it yet.
    let proxies = chain(pki.front_proxy_ca_pem());
    let behind = ClientTrust::new(std::slice::from_ref(&old_ca), &proxies).expect("trust");
    assert!(is_client(&behind, &new_admin));
    assert_eq!(ca(Begin), Err("a rotation is in progress: finish or revert it first".to_owned()));
    assert_eq!(pki.rotation().authorities.len(), 2);

    ca(Revert).expect("reverted");
    assert_eq!(pki.ca_der(), old_ca);
    assert!(believes(&old_ca, dir) && is_client(&trust, &new_admin));
    assert_eq!(ca(Revert), Err("this change was reverted already: finish it".to_owned()));
    ca(Finish).expect("finished");
    // The old CA has certified the new one, whose key is gone now.
    assert!(is_client(&trust, &old_admin) && is_client(&trust, &new_admin));

    ca(Begin).expect("begun again");
    let last_admin = pki.admin().expect("admin").certificate;
    ca(Finish).expect("finished");
    assert!(!believes(&old_ca, dir) && believes(&pki.ca_der(), dir));
    assert!(!is_client(&trust, &old_admin));
    assert!(is_client(&trust, &pki.admin().expect("admin").certificate));
    assert!(is_client(&trust, &last_admin), "the chain is longer than it must be, and good");
    let retired = files::read(&dir.join(CA_RETIRED)).expect("retired");
    assert_eq!(certificates(&retired).len(), 2, "as tokens that are kept name them");
    drop(Pki::load_or_create(dir, &pki.0.config).expect("a later start finds all of it"));
}

#[test]
fn service_account_key_rotation_can_be_begun_reverted_and_finished() {
    use RotationStep::{Begin, Finish, Revert};
    let directory = tempfile::tempdir().expect("directory");
    let dir = directory.path();
    let pki = pki(dir);
    let keys = || pki.token_keys().public_keys();
    let key = |what| step(&pki, dir, Rotated::ServiceAccountKey, what);
    let first = keys();
    assert_eq!(key(Finish), Err("no rotation is in progress".to_owned()));
    key(Begin).expect("begun");
    let both = keys();
    assert_eq!((both.len(), &both[1]), (2, &first[0]));
    assert!(key(Begin).is_err());
    key(Revert).expect("reverted");
    assert_eq!(keys(), [both[1].clone(), both[0].clone()]);
    key(Revert).expect("and back");
    key(Finish).expect("finished");
    assert_eq!(keys(), [both[0].clone()]);
    let public = files::read(&dir.join("sa.pub")).expect("public");
    assert_eq!(public.matches("BEGIN PUBLIC KEY").count(), 1);
}

#[test]
fn reissuing_replaces_leaf_certificates_and_keeps_the_cas() {
    let directory = tempfile::tempdir().expect("directory");
    let pki = pki(directory.path());
    let read = |name: &str| files::read(&directory.path().join(name)).expect("a file");
    let names = ["apiserver.crt", "etcd/peer-server-client.crt", "ca.crt", "etcd/peer-ca.crt"];
    let before = names.map(read);
    pki.issue_again().expect("issued");
    let after = names.map(read);
    let same: Vec<bool> = before.iter().zip(&after).map(|(a, b)| a == b).collect();
    assert_eq!(same, [false, false, true, true]);
}

/// Creates a `Pki` with new certificates in `directory`.
fn pki(directory: &std::path::Path) -> crate::Pki {
    let config = crate::PkiConfig {
        node_name: "n".into(),
        advertise_address: std::net::Ipv4Addr::LOCALHOST.into(),
        service_address: std::net::Ipv4Addr::LOCALHOST.into(),
        cluster_domain: "cluster.local".into(),
        tls_sans: Vec::new(),
    };
    crate::Pki::load_or_create(directory, &config).expect("certificates")
}
