//! `--token-auth-file`: static tokens, as CSV lines `token,user,uid,"group1,group2"`.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/authentication/token/tokenfile`.

use std::collections::HashMap;

use aws_lc_rs::digest::{SHA256, digest};
use config_files::{ConfigError, require};

use crate::UserInfo;

/// The users of a static token file, keyed by the digest of their token, so that the timing of a lookup reveals nothing about a token.
#[derive(Default)]
pub struct TokenFile(HashMap<Vec<u8>, UserInfo>);

impl TokenFile {
    /// Parses a token file. Error messages never include a token.
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        let mut users = HashMap::new();
        let lines = (1..).zip(text.lines().map(str::trim));
        for (number, line) in lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')) {
            let place = format!("line {number}");
            let mut reader =
                csv::ReaderBuilder::new().has_headers(false).trim(csv::Trim::All).from_reader(line.as_bytes());
            let record = reader.records().flatten().next().unwrap_or_default();
            let [token, name, uid, groups] = [0, 1, 2, 3].map(|at| record.get(at).unwrap_or_default());
            let is_whole = record.len() >= 3 && !token.is_empty() && !name.is_empty();
            require(is_whole, &place, "expected token,user,uid or token,user,uid,\"group1,group2\"")?;
            if record.len() > 4 {
                tracing::warn!(
                    line = number,
                    "--token-auth-file: further columns are ignored; put several groups in quotes"
                );
            }
            let groups = groups.split(',').map(str::trim).filter(|group| !group.is_empty());
            let user = UserInfo {
                name: name.into(),
                uid: uid.into(),
                groups: groups.map(str::to_owned).collect(),
                ..UserInfo::default()
            };
            require(users.insert(key(token), user).is_none(), &place, "an earlier line has the same token")?;
        }
        Ok(Self(users))
    }

    pub(super) fn user(&self, token: &str) -> Option<UserInfo> {
        self.0.get(&key(token)).cloned()
    }
}

fn key(token: &str) -> Vec<u8> {
    digest(&SHA256, token.as_bytes()).as_ref().to_vec()
}
