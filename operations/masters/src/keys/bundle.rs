//! The bundle: the texts of the files that must be the same on all masters, and the form in which it is stored and sent.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result, bail};
use api_server::{ENCRYPTION_KEY_FILE, root_key_lines};
use file_util::atomic_file::write_private;
use file_util::text_file;
use pki::{KeyPairPem, ROTATED_FILES, RotatedFiles};
use serde::{Deserialize, Serialize};

use super::credential::{Credential, Fingerprints, TOKEN_FILE, fingerprints};
use crate::join_token::JoinToken;
use crate::{encryption, settings};

const RETIRED_CAS: &str = "tls/ca-retired.crt";

/// The texts of the credentials' files, by their paths below `DATA_DIR/server`. A file that is not text counts as empty.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Bundle(BTreeMap<String, String>);

/// The content of `cluster.json`, which travels with the bundle.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SettingsFile(Option<String>);

impl Bundle {
    /// Reads the key files below `server`.
    pub fn read(server: &Path) -> Result<Self> {
        let mut bundle = Self::default();
        for name in Credential::all_files() {
            bundle.0.extend(read_text(&server.join(name))?.map(|text| (name.to_owned(), text)));
        }
        Ok(bundle)
    }

    /// Encrypts the bundle as a JSON object that has each file in hexadecimal.
    pub fn encrypt(&self, settings: &SettingsFile, secret: &str) -> Result<Vec<u8>> {
        let files = self.0.iter().map(|(name, text)| (name.as_str(), text));
        let files = files.chain(settings.0.iter().map(|text| (settings::FILE, text)));
        let files = BTreeMap::from_iter(files.map(|(name, text)| (name, hex::encode(text))));
        encryption::encrypt(secret, &serde_json::to_vec(&files)?)
    }

    /// Reverses [`Self::encrypt`]. Returns `None` if the secret is another one.
    pub fn decrypt(encrypted: &[u8], secret: &str) -> Result<Option<(Self, SettingsFile)>> {
        let Ok(json) = encryption::decrypt(secret, encrypted) else {
            return Ok(None);
        };
        let files: BTreeMap<String, String> = serde_json::from_slice(&json).context("cannot parse the cluster keys")?;
        let (mut bundle, mut settings) = (Self::default(), SettingsFile::default());
        for (name, content) in files {
            let text = decode(&hex::decode(content).with_context(|| format!("cannot parse the cluster's {name}"))?);
            if name == settings::FILE {
                settings.0 = Some(text);
            } else if Credential::all_files().any(|known| known == name) {
                bundle.0.insert(name, text);
            } else {
                bail!("the cluster's masters run a newer version: this one does not know {name}");
            }
        }
        Ok(Some((bundle, settings)))
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Replaces a file, or removes it.
    pub fn set(&mut self, name: &str, text: Option<&str>) {
        match text {
            Some(text) => self.0.insert(name.to_owned(), text.to_owned()),
            None => self.0.remove(name),
        };
    }

    /// Replaces the files of `credential` with those of `other`.
    pub fn take(&mut self, credential: Credential, other: &Self) {
        credential.files().iter().for_each(|name| self.set(name, other.get(name)));
    }

    pub fn agrees_on(&self, credential: Credential, other: &Self) -> bool {
        credential.files().iter().all(|name| self.get(name) == other.get(name))
    }

    /// Returns whether the bundle has none of the credential's files.
    pub fn lacks(&self, credential: Credential) -> bool {
        self.agrees_on(credential, &Self::default())
    }

    pub fn authority(&self, ca: Credential) -> Option<KeyPairPem> {
        let text = |at: usize| Some(self.get(ca.files().get(at)?)?.to_owned());
        Some(KeyPairPem { certificate: text(0)?, key: text(1)? })
    }

    pub fn token(&self) -> Option<JoinToken> {
        self.get(TOKEN_FILE)?.parse().ok()
    }

    pub fn set_token(&mut self, token: &JoinToken) {
        self.set(TOKEN_FILE, Some(&format!("{token}\n")));
    }

    /// Returns the lines of the root keys, or none if their file is lost or damaged.
    pub fn root_keys(&self) -> Vec<&str> {
        self.get(ENCRYPTION_KEY_FILE).and_then(root_key_lines).unwrap_or_default()
    }

    pub fn set_root_keys(&mut self, lines: &[&str]) {
        self.set(ENCRYPTION_KEY_FILE, Some(&(lines.join("\n") + "\n")));
    }

    /// Returns the retired keys that the bundle's own files name.
    pub fn retired(&self) -> Fingerprints {
        let mut retired = fingerprints(pki::certificates(self.get(RETIRED_CAS).unwrap_or_default()));
        retired.extend(pki::retired_token_keys(self.get("tls/sa.pub").unwrap_or_default()).map(str::to_owned));
        retired
    }

    /// Returns the hashes by which tokens may name the cluster: that of the CA that signs, and then those of the CAs before it.
    pub fn ca_hashes(&self) -> Vec<[u8; 32]> {
        let cas = ["tls/ca.crt", RETIRED_CAS].into_iter().filter_map(|name| self.get(name)).flat_map(pki::certificates);
        cas.filter_map(|ca| node::pem_key_hash(ca.as_bytes()).ok()).collect()
    }

    /// Returns the files that a rotation of the CA or of the service-account key changes.
    pub fn rotated(&self) -> RotatedFiles {
        let file = |name: &str| Some((name.to_owned(), self.get(&format!("tls/{name}"))?.to_owned()));
        ROTATED_FILES.into_iter().filter_map(file).collect()
    }

    pub fn set_rotated(&mut self, files: &RotatedFiles) {
        for name in ROTATED_FILES {
            self.set(&format!("tls/{name}"), files.get(name).map(String::as_str));
        }
    }
}

impl SettingsFile {
    pub fn read(server: &Path) -> Result<Self> {
        read_text(&server.join(settings::FILE)).map(Self)
    }

    /// Writes the file into `folder`, if there is one.
    pub fn write(&self, folder: &Path) -> Result<()> {
        Ok(self.0.iter().try_for_each(|text| write_private(&folder.join(settings::FILE), text))?)
    }
}

fn read_text(path: &Path) -> Result<Option<String>> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(Some(decode(&bytes))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

fn decode(bytes: &[u8]) -> String {
    text_file::decode(bytes).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decrypt(json: &str) -> Result<Option<(Bundle, SettingsFile)>> {
        Bundle::decrypt(&encryption::encrypt("secret", json.as_bytes()).unwrap(), "secret")
    }

    #[test]
    fn stored_bundle_has_each_file_in_hexadecimal_as_earlier_releases_expect() {
        let json = r#"{"cluster.json":"7b7d","tls/ca.crt":"610a"}"#;
        let (bundle, settings) = decrypt(json).unwrap().unwrap();
        assert_eq!((bundle.get("tls/ca.crt"), bundle.get("cluster.json")), (Some("a\n"), None));
        let encrypted = bundle.encrypt(&settings, "secret").unwrap();
        assert_eq!(encryption::decrypt("secret", &encrypted).unwrap(), json.as_bytes());
        assert!(Bundle::decrypt(&encrypted, "another").unwrap().is_none());
    }

    #[test]
    fn stored_file_that_was_saved_as_utf_16_is_read_as_text() {
        let (bundle, _) = decrypt(r#"{"token":"fffe61000d000a00"}"#).unwrap().unwrap();
        assert_eq!(bundle.get("token"), Some("a\n"));
    }

    #[test]
    fn bundle_with_an_unknown_file_is_rejected() {
        let error = decrypt(r#"{"../x": ""}"#).err().unwrap().to_string();
        assert!(error.contains("does not know ../x"), "{error}");
    }
}
