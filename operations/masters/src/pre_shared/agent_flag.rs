//! Notices a changed `--agent-token`, which has no effect once the cluster exists.
//!
//! After `xebec token rotate`, the flag differs from the cluster's token too, and that is no fault. To tell the two apart, a master records
//! the flag that it first ran with, or that was last the cluster's token.

use std::path::{Path, PathBuf};
use std::time::Duration;

use file_util::atomic_file;
use health::Health;

use super::record::Record;
use super::{PreSharedToken, Scope};
use crate::Options;
use crate::encryption::{decrypt_text, encrypt_text};
use crate::keys::bundle_on;
use crate::known_tokens::Known;

/// The record in `DATA_DIR/server`: an empty text encrypted with the flag's token, or nothing if there was no flag.
const FILE: &str = "agent-token-flag";
/// How often a changed flag is compared with the cluster's token again.
const PERIOD: Duration = Duration::from_secs(5);

/// A master's `--agent-token`.
pub struct AgentFlag {
    server: PathBuf,
    token: Option<PreSharedToken>,
}

impl AgentFlag {
    pub fn of(options: &Options) -> Self {
        let mut tokens = options.pre_shared_tokens().unwrap_or_default().into_iter();
        let token = tokens.find_map(|(scope, _, token)| (scope == Scope::Agent).then_some(token));
        Self { server: options.data_dir.join("server"), token }
    }

    /// Returns whether the cluster has another agent token than the flag, or none, as far as this master's files show.
    pub fn is_ignored(&self) -> bool {
        self.token.as_ref().is_some_and(|token| is_clusters(&self.server, token) == Some(false))
    }

    /// Fails the check `agent-token` for as long as the flag has changed and is ignored. Then records the flag.
    pub async fn watch(self, health: Health) {
        let file = self.server.join(FILE);
        let recorded = std::fs::read_to_string(&file).ok();
        let is_same = |mark: &String| match &self.token {
            Some(token) => decrypt_text(&token.0, mark).is_some(),
            None => mark.is_empty(),
        };
        if recorded.as_ref().is_some_and(is_same) {
            return;
        }
        let check = health.check(
            "agent-token",
            "give the cluster that token with `XEBEC_NEW_TOKEN=… xebec token rotate --agent`, or remove the setting and restart",
        );
        while recorded.is_some() && self.is_ignored() {
            check.fail(
                "agent-token has changed, but the cluster has not taken it, so a former token may still join nodes",
            );
            tokio::time::sleep(PERIOD).await;
        }
        check.pass();
        let mark = self.token.map_or(Ok(String::new()), |token| encrypt_text(&token.0, ""));
        if let Err(error) = mark.and_then(|mark| Ok(atomic_file::write_private(&file, mark)?)) {
            tracing::warn!(
                error = format!("{error:#}"),
                "failed to record --agent-token: its next change may go unnoticed"
            );
        }
    }
}

/// Returns whether `token` is the agent token in this master's copy of the cluster's tokens, or `None` if that cannot be read.
fn is_clusters(server: &Path, token: &PreSharedToken) -> Option<bool> {
    let own = bundle_on(server).ok()?.token()?;
    let record: Option<Record> = serde_json::from_value(Known::read(server).ok()?.tokens).ok()?;
    Some(record.and_then(|record| record.token(Scope::Agent, &own)).as_ref() == Some(token))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::join_token::{BootstrapToken, JoinToken};

    #[tokio::test(start_paused = true)]
    async fn check_fails_after_a_change_of_the_flag_until_the_cluster_has_that_token_but_not_after_a_rotation() {
        let data_dir = tempfile::tempdir().unwrap();
        let server = data_dir.path().join("server");
        let own = JoinToken { ca_hash: [1; 32], bootstrap: BootstrapToken::random() };
        atomic_file::write_private(&server.join("token"), own.to_string()).unwrap();
        let rotate = |token: &str| {
            let mut record = Record::default();
            record.set(Scope::Agent, Some(&PreSharedToken(token.into())), &own).unwrap();
            Known::update(&server, |known| known.see_tokens(1, serde_json::json!(record)));
        };
        let start = async |token: &str| {
            let options =
                Options { data_dir: data_dir.path().into(), agent_token: Some(token.into()), ..Options::default() };
            let health = Health::default();
            let watch = tokio::spawn(AgentFlag::of(&options).watch(health.clone()));
            tokio::time::sleep(PERIOD * 3 / 2).await;
            (health, watch)
        };
        let fails = async |token: &str| {
            let (health, watch) = start(token).await;
            watch.abort();
            !health.problems().is_empty()
        };
        // Version 0.7 has recorded nothing.
        rotate("second");
        assert!(!fails("first").await && !fails("first").await);
        assert!(fails("third").await && fails("third").await);
        let (health, watch) = start("third").await;
        rotate("third");
        watch.await.unwrap();
        assert!(health.problems().is_empty());
        rotate("fourth");
        assert!(!fails("third").await && !fails("").await && fails("third").await);
    }
}
