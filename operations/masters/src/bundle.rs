//! The CAs, keys and settings that must be the same on all masters, as files below `DATA_DIR/server`.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use api_server::ENCRYPTION_KEY_FILE;
use aws_lc_rs::digest::{SHA256, digest};
use file_util::atomic_file;
use file_util::atomic_file::write_private;
use file_util::text_file;
use pki::{CA_RETIRED, ROTATED_FILES, RotatedFiles};
use serde::{Deserialize, Serialize};

/// The files of the bundle of CAs, keys, token and settings that all masters share. A file that does not exist is not passed on to other
/// masters. To add a file to the bundle, add it to this list.
const FILES: &[&str] = &[
    "tls/ca.crt",
    "tls/ca.key",
    "tls/ca-cross.crt",
    "tls/ca-former.key",
    "tls/ca-retired.crt",
    "tls/front-proxy-ca.crt",
    "tls/front-proxy-ca.key",
    "tls/sa.key",
    "tls/sa.pub",
    "tls/sa-former.key",
    "tls/etcd/peer-ca.crt",
    "tls/etcd/peer-ca.key",
    "tls/etcd/server-ca.crt",
    "tls/etcd/server-ca.key",
    "encryption.key",
    super::settings::FILE,
    super::server_token::FILE,
];
/// The path of a journal file that a master writes before it replaces its CA or key files. The journal holds the complete change, and
/// exists only while those files are being written.
const TAKING_OVER: &str = "tls/taking-over.json";
/// The directory that keeps each private key which a rotation has removed from use.
const RETIRED_KEYS: &str = "tls/retired";
/// The files that must be in every bundle, which is the set of CAs, keys and settings that all masters share.
const NEEDED: [&str; 2] = ["tls/ca.crt", "tls/ca.key"];

/// The files that all masters share, as a map from each file's path to its content in hexadecimal.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Bundle(BTreeMap<String, String>);

impl Bundle {
    /// Reads the CAs, keys and settings that all masters share from their files below the directory `server`. Missing files are skipped.
    pub fn read(server: &Path) -> Result<Self> {
        let mut files = BTreeMap::new();
        for name in FILES {
            let path = server.join(name);
            match fs::read(&path) {
                Ok(bytes) => drop(files.insert((*name).to_owned(), hex::encode(bytes))),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => {
                    return Err(error).with_context(|| format!("cannot read {}", path.display()));
                }
            }
        }
        Ok(Self(files))
    }

    pub fn from_json(bytes: &[u8]) -> Result<Self> {
        let bundle: Self = serde_json::from_slice(bytes).context("cannot parse the cluster keys")?;
        for name in NEEDED {
            ensure!(bundle.0.contains_key(name), "the cluster keys are missing {name}");
        }
        if let Some(name) = bundle.0.keys().find(|name| !FILES.contains(&&***name)) {
            bail!("the cluster's masters run a newer version: this one does not know {name}");
        }
        Ok(bundle)
    }

    /// Returns whether the bundle has the CA and its key.
    pub fn is_complete(&self) -> bool {
        NEEDED.iter().all(|name| self.0.contains_key(*name))
    }

    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("texts are JSON")
    }

    /// Returns the cluster's trusted CA certificates in PEM. The first one is the CA that currently signs certificates.
    pub fn ca(&self) -> Result<Vec<u8>> {
        let ca = self.0.get(NEEDED[0]).context("no CA")?;
        hex::decode(ca).context("the CA")
    }

    /// Returns whether the cluster's current CA, or one that a rotation has retired, has a public key with this hash.
    pub fn had_ca(&self, hash: &[u8; 32]) -> Result<bool> {
        let mut text = String::from_utf8(self.ca().unwrap_or_default())?;
        if let Some(retired) = self.0.get(&format!("tls/{CA_RETIRED}")) {
            text += &String::from_utf8(hex::decode(retired)?)?;
        }
        Ok(knows_ca(&text, hash))
    }

    /// Returns whether `own`, which is what is left of the files of the master in `server`, is from this bundle's cluster: the master has
    /// one of its CAs or private keys, or has retired one.
    pub fn is_related_to(&self, own: &Self, server: &Path) -> Result<bool> {
        let mut keys = self.0.iter().filter(|(name, _)| name.starts_with("tls/") && name.ends_with(".key"));
        Ok(keys.any(|(_, key)| own.0.values().any(|held| held == key))
            || self.has_retired_key(server)?
            || own.had_ca(&node::pem_key_hash(&self.ca()?)?).unwrap_or(false))
    }

    /// Returns whether `other` has another CA for the store or for the front proxy. These CAs are replaced by hand, without a rotation.
    pub fn differs_in_internal_ca(&self, other: &Self) -> bool {
        let mut authorities = self.0.iter().filter(|(name, _)| name.ends_with("-ca.crt"));
        authorities.any(|(name, own)| other.0.get(name).is_some_and(|its| its != own))
    }

    /// Returns the name of a file that may hold a revoked CA or key if the master in `server` combines its `own` keys with this bundle's.
    pub fn conflict_with(&self, own: &Self, server: &Path) -> Result<Option<String>> {
        for (name, content) in self.0.iter().filter(|(name, _)| name.ends_with("-ca.crt")) {
            if let Some(held) = own.0.get(name)
                && pki::expires_after(&hex::decode(content)?, &hex::decode(held)?)
            {
                return Ok(Some(name.clone()));
            }
        }
        let held = own.rotated().unwrap_or_default();
        let key = pki::conflicting_key(&self.rotated()?, &held, &|key| retired_path(server, key).exists());
        Ok(key.map(|name| format!("tls/{name}")))
    }

    /// Returns the newer CA and service-account key of this bundle and of `own`, which the master in `server` has. `is_own_later` decides
    /// if the keys do not.
    pub fn newest(&self, own: &RotatedFiles, is_own_later: bool, server: &Path) -> Result<RotatedFiles> {
        Ok(pki::newest(&self.rotated()?, own, is_own_later, &|key| retired_path(server, key).exists()))
    }

    /// Returns whether this bundle has a private key that the master in `server` has seen removed by a rotation.
    pub fn has_retired_key(&self, server: &Path) -> Result<bool> {
        Ok(private_keys(&self.rotated()?).any(|key| retired_path(server, key).exists()))
    }

    /// Returns whether this bundle is an earlier state of the keys of the master in `server`: it has a key that the master has retired, and
    /// none that the master does not know.
    pub fn precedes_keys_of(&self, server: &Path) -> Result<bool> {
        let held = read_rotated(server)?;
        let is_known = |key: &String| private_keys(&held).any(|own| own == key) || retired_path(server, key).exists();
        Ok(self.has_retired_key(server)? && private_keys(&self.rotated()?).all(is_known))
    }

    /// Returns those of the masters' shared files that a rotation of the CA or of the keys replaces, with their contents.
    pub fn rotated(&self) -> Result<RotatedFiles> {
        let mut files = RotatedFiles::new();
        for name in ROTATED_FILES {
            if let Some(content) = self.0.get(&format!("tls/{name}")) {
                let text = String::from_utf8(hex::decode(content)?)?;
                files.insert(name.to_owned(), text);
            }
        }
        Ok(files)
    }

    /// Returns this bundle of the masters' shared keys with the files that a CA or key rotation changes taken from `files`. Such a file is
    /// removed if `files` lacks it.
    pub fn with_rotated(mut self, files: &RotatedFiles) -> Self {
        for name in ROTATED_FILES {
            let path = format!("tls/{name}");
            match files.get(name) {
                Some(text) => self.0.insert(path, hex::encode(text)),
                None => self.0.remove(&path),
            };
        }
        self
    }

    /// Returns this bundle's server token and settings with the CAs and keys of `own`, which the master in `server` has. A key that `own`
    /// lacks, or has in an older version, stays.
    pub fn with_keys_of(&self, own: Self, server: &Path) -> Result<Self> {
        let (rotated, mut files) = (self.newest(&own.rotated()?, true, server)?, self.0.clone());
        files.extend(own.0.into_iter().filter(|(name, _)| name.starts_with("tls/") || name == ENCRYPTION_KEY_FILE));
        Ok(Self(files).with_rotated(&rotated))
    }

    /// Writes the files of this bundle, the CAs, keys and settings that all masters share, below the directory `server`. Each is readable
    /// only by its owner.
    pub fn write(&self, server: &Path) -> Result<()> {
        for (name, content) in &self.0 {
            let path = server.join(name);
            let bytes = hex::decode(content).with_context(|| name.clone())?;
            write_private(&path, &bytes)?;
        }
        Ok(())
    }

    /// Writes only the files with these `names` below the directory `server`.
    pub fn write_only(mut self, names: &[&str], server: &Path) -> Result<()> {
        self.0.retain(|name, _| names.contains(&name.as_str()));
        self.write(server)
    }

    /// Brings the files in `server` up to date with this bundle from the master's own store, and writes the keys that are missing. Does
    /// nothing and returns false if the files are later than the store and conflict with it.
    pub fn repair(self, server: &Path, is_own_later: bool) -> Result<bool> {
        let own = Self::read(server)?;
        if is_own_later && self.conflict_with(&own, server)?.is_some() {
            return Ok(false);
        }
        let newest = self.newest(&read_rotated(server)?, is_own_later, server)?;
        let mut files = self.with_rotated(&newest);
        files.write_rotated(server)?;
        files.0.retain(|name, content| match name.as_str() {
            super::settings::FILE => false,
            super::server_token::FILE => own.0.get(name) != Some(&*content),
            _ => !server.join(name).exists(),
        });
        files.write(server).map(|()| true)
    }

    /// Appends this bundle's root encryption keys to the key file in the directory `server`, if that file lacks them. The Secrets in a
    /// snapshot may need a key that has since been removed.
    pub fn add_root_keys(&self, server: &Path) -> Result<()> {
        let path = server.join(ENCRYPTION_KEY_FILE);
        let ours = self.0.get(ENCRYPTION_KEY_FILE).map(hex::decode).transpose()?;
        let ours = String::from_utf8_lossy(&ours.unwrap_or_default()).into_owned();
        let there = match text_file::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            read => read.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let mut lines: Vec<&str> = there.lines().map(str::trim).collect();
        let before = lines.len();
        for line in ours.trim_start_matches('\u{feff}').lines().map(str::trim) {
            if !line.is_empty() && !lines.contains(&line) {
                lines.push(line);
            }
        }
        if lines.len() > before {
            write_private(&path, lines.join("\n") + "\n")?;
        }
        Ok(())
    }

    /// Writes the bundle's files that a CA or key rotation has changed to the directory `server`. Either all of them are written or none,
    /// even across a crash. A private key that leaves those files is kept in `tls/retired`. Returns whether any file differed.
    pub fn write_rotated(&self, server: &Path) -> Result<bool> {
        let wanted = self.rotated()?;
        let held = read_rotated(server)?;
        if held == wanted {
            return Ok(false);
        }
        for key in private_keys(&held) {
            if !private_keys(&wanted).any(|kept| kept == key) {
                write_private(&retired_path(server, key), key)?;
            }
        }
        let path = server.join(TAKING_OVER);
        let text = serde_json::to_vec(&wanted).expect("texts are JSON");
        write_private(&path, &text)?;
        complete(server)?;
        Ok(true)
    }
}

fn private_keys(files: &RotatedFiles) -> impl Iterator<Item = &String> {
    files.iter().filter(|(name, _)| name.ends_with(".key")).map(|(_, key)| key)
}

/// Returns the path at which a private key is kept once it is retired. The file is named after a hash of the key.
fn retired_path(server: &Path, key: &str) -> PathBuf {
    let hash = hex::encode(digest(&SHA256, key.as_bytes()));
    server.join(RETIRED_KEYS).join(format!("{hash:.16}.key"))
}

pub fn read_rotated(server: &Path) -> Result<RotatedFiles> {
    let mut held = RotatedFiles::new();
    for name in ROTATED_FILES {
        let path = server.join("tls").join(name);
        match fs::read_to_string(&path) {
            Ok(text) => drop(held.insert(name.to_owned(), text)),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => {
                return Err(error).with_context(|| format!("cannot read {}", path.display()));
            }
        }
    }
    Ok(held)
}

/// Completes a [`Bundle::write_rotated`] that a crash has interrupted, so that each CA matches its own key.
pub fn complete(server: &Path) -> Result<()> {
    let begun = server.join(TAKING_OVER);
    let wanted: RotatedFiles = match fs::read(&begun) {
        Ok(bytes) => serde_json::from_slice(&bytes).with_context(|| format!("{} is damaged", begun.display()))?,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => {
            return Err(error).with_context(|| format!("cannot read {}", begun.display()));
        }
    };
    for name in ROTATED_FILES {
        let path = server.join("tls").join(name);
        match wanted.get(name) {
            Some(text) => write_private(&path, text)?,
            None => atomic_file::remove(&path)?,
        }
    }
    fs::remove_file(&begun).with_context(|| format!("cannot remove {}", begun.display()))
}

/// Returns the certificate and the key of each CA of the store or the front proxy of which the master in `server` has neither.
pub fn lost_authorities(server: &Path) -> Vec<&'static str> {
    let is_lost = |name: &str| ["crt", "key"].iter().all(|end| !server.join(name).with_extension(end).exists());
    FILES.iter().copied().filter(|name| name.contains("-ca.") && is_lost(name)).collect()
}

/// Fails if the key of one of the cluster's CAs exists but its certificate is missing. Starting the master would then replace that key, and
/// the other masters would no longer trust this one.
pub fn check_authorities(server: &Path) -> Result<()> {
    for name in FILES.iter().filter(|name| name.ends_with("-ca.key")) {
        let key = server.join(name);
        let certificate = key.with_extension("crt");
        ensure!(
            certificate.exists() || !key.exists(),
            "{} is missing: put it back, or copy it from another master. A sole master makes a new CA if you also remove {}",
            certificate.display(),
            key.display()
        );
    }
    Ok(())
}

/// Returns whether a certificate in `pem` has a public key with this hash.
pub fn knows_ca(pem: &str, hash: &[u8; 32]) -> bool {
    let mut hashes = pki::certificates(pem).into_iter();
    hashes.any(|one| node::pem_key_hash(one.as_bytes()).is_ok_and(|found| found == *hash))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ca_and_key_files_shared_by_all_masters_round_trip_through_json_and_disk() {
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        for name in ["tls/ca.crt", "tls/ca.key", "tls/etcd/peer-ca.key"] {
            write_private(&from.path().join(name), name.as_bytes()).unwrap();
        }
        write_private(&from.path().join("admin.kubeconfig"), b"own").unwrap();
        let bundle = Bundle::read(from.path()).unwrap();
        let bundle = Bundle::from_json(&bundle.to_json()).unwrap();
        bundle.write(to.path()).unwrap();
        assert_eq!(Bundle::read(to.path()).unwrap(), bundle);
        assert_eq!(bundle.ca().unwrap(), b"tls/ca.crt");
        assert!(!to.path().join("admin.kubeconfig").exists());
        let mode = fs::metadata(to.path().join("tls/ca.key")).unwrap();
        assert_eq!(std::os::unix::fs::PermissionsExt::mode(&mode.permissions()) & 0o777, 0o600);
    }

    #[test]
    fn a_ca_key_without_its_certificate_is_an_error_instead_of_a_reason_to_create_a_new_ca() {
        for name in ["front-proxy-ca", "etcd/peer-ca", "etcd/server-ca"] {
            let server = tempfile::tempdir().unwrap();
            let file = |end: &str| server.path().join(format!("tls/{name}.{end}"));
            check_authorities(server.path()).unwrap();
            write_private(&file("key"), b"key").unwrap();
            let error = check_authorities(server.path()).unwrap_err().to_string();
            assert!(error.contains(&format!("{name}.crt is missing")), "{error}");
            write_private(&file("crt"), b"certificate").unwrap();
            check_authorities(server.path()).unwrap();
        }
    }

    #[test]
    fn writing_of_rotated_ca_and_key_files_is_completed_after_a_crash() {
        let directory = tempfile::tempdir().unwrap();
        let server = directory.path();
        for name in ["tls/ca.crt", "tls/ca.key", "tls/sa.key", "tls/sa-former.key"] {
            write_private(&server.join(name), name.as_bytes()).unwrap();
        }
        let before = Bundle::read(server).unwrap();
        assert!(!before.write_rotated(server).unwrap(), "nothing differs");
        let mut files = before.rotated().unwrap();
        files.insert("ca.crt".into(), "new".into());
        files.insert("ca.key".into(), "new key".into());
        files.remove("sa-former.key");
        let after = before.with_rotated(&files);
        // As if it had ended when nothing was written but what is to be.
        let text = serde_json::to_vec(&files).unwrap();
        write_private(&server.join(TAKING_OVER), &text).unwrap();
        complete(server).unwrap();
        assert_eq!(Bundle::read(server).unwrap(), after);
        assert!(!server.join(TAKING_OVER).exists() && !after.write_rotated(server).unwrap());
        complete(server).unwrap();
    }

    #[test]
    fn key_that_a_rotation_removes_is_kept_and_marks_every_bundle_that_still_has_it() {
        let directory = tempfile::tempdir().unwrap();
        let server = directory.path();
        let with_keys = |keys: &[&str]| {
            let names = ["sa.key", "sa-former.key"].map(str::to_owned);
            Bundle::default().with_rotated(&names.into_iter().zip(keys.iter().map(ToString::to_string)).collect())
        };
        let [first, begun, finished] = [&["old"][..], &["new", "old"], &["new"]].map(with_keys);
        first.write_rotated(server).unwrap();
        begun.write_rotated(server).unwrap();
        assert!(!first.has_retired_key(server).unwrap(), "the old key is still trusted");

        finished.write_rotated(server).unwrap();
        assert_eq!(fs::read_to_string(retired_path(server, "old")).unwrap(), "old");
        let own = finished.rotated().unwrap();
        assert_eq!(first.newest(&own, false, server).unwrap(), own);
        let are_outdated = [first, begun, finished].map(|bundle| bundle.has_retired_key(server).unwrap());
        assert_eq!(are_outdated, [true, true, false]);
    }

    #[test]
    fn key_that_a_master_has_lost_comes_from_the_snapshot_unless_it_is_retired() {
        let directory = tempfile::tempdir().unwrap();
        let server = directory.path();
        let snapshot = Bundle::default().with_rotated(&[("sa.key".to_owned(), "key".to_owned())].into());
        assert_eq!(snapshot.conflict_with(&Bundle::default(), server).unwrap(), None);
        assert_eq!(snapshot.with_keys_of(Bundle::default(), server).unwrap(), snapshot);
        write_private(&retired_path(server, "key"), "key").unwrap();
        assert_eq!(snapshot.conflict_with(&Bundle::default(), server).unwrap().unwrap(), "tls/sa.key");
    }

    #[test]
    fn bundle_of_the_masters_shared_keys_is_rejected_if_a_file_is_missing_or_unknown() {
        let check = |json: &str, expect: &str| {
            let error = Bundle::from_json(json.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(expect), "{error}");
        };
        check("{}", "missing tls/ca.crt");
        check(r#"{"tls/ca.crt": "", "tls/ca.key": "", "../x": ""}"#, "does not know ../x");
    }

    #[test]
    fn only_another_store_or_front_proxy_ca_counts_as_another_internal_ca() {
        for (name, expect) in [("tls/etcd/peer-ca.crt", true), ("tls/front-proxy-ca.crt", true), ("tls/ca.crt", false)]
        {
            let with = |content: &str| Bundle(BTreeMap::from([(name.to_owned(), content.to_owned())]));
            assert_eq!(with("01").differs_in_internal_ca(&with("02")), expect, "{name}");
            assert!(!with("01").differs_in_internal_ca(&with("01")), "{name}");
        }
    }
}
