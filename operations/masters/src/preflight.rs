//! Preflight checks for errors that would stop a master's start or join. They use the same code as the start, and change nothing.

mod applicant;

use anyhow::Result;

pub use applicant::{Applicant, Verdict};

use crate::directory::{Command, MasterDirectory, Next, StartFlags};
use crate::join_token::Token;
use crate::reset::Survey;
use crate::{Options, join, keys};

/// Checks that a master can start with these flags. Fails if the flags contradict each other, or do not fit the contents of the data
/// directory.
pub fn check_start(options: &Options, peer_port: u16) -> Result<()> {
    let server = options.data_dir.join("server");
    // The validation of the flags reports a malformed token.
    let token = Token::from_flag(options.token.as_deref()).ok().flatten();
    if let Some(Token::Generated(token)) = &token {
        join::check_cluster(&server, token)?;
    }
    let command = Command::Install(StartFlags { join: options.join.as_deref(), token: token.as_ref() });
    let (plan, _) = Survey::and_plan(&MasterDirectory::read(&server), command, &keys::Bundle::default(), |_| false)?;
    if matches!(plan.next, Next::Join(..)) { join::check_peer_port(peer_port) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_flags_are_validated_only_if_the_master_has_no_store_yet() {
        let data_dir = tempfile::tempdir().unwrap();
        let options = |join: Option<&str>| Options {
            data_dir: data_dir.path().to_owned(),
            join: join.map(str::to_owned),
            token: Some(format!("K10{:064}::abcdef.0123456789abcdef", 0)),
            ..Options::default()
        };
        let (alone, joining) = (options(None), options(Some("https://192.0.2.1:6443")));
        let error = |options: &Options| check_start(options, 0).unwrap_err().to_string();
        assert!(error(&alone).starts_with("--token needs --join"));
        assert!(error(&joining).starts_with("--store-peer-port cannot be 0"));
        check_start(&joining, 2380).unwrap();

        let store = data_dir.path().join("server/store/store.json");
        file_util::atomic_file::write_private(&store, "{}").unwrap();
        check_start(&alone, 0).unwrap();
        check_start(&joining, 0).unwrap();
    }
}
