//! Flags of `xebec certificate`, and the parser of `--cluster-signing-duration`.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::ClusterArgs;
use super::access::MIN_LIFETIME;
use super::state::parse_duration;

/// Arguments of `xebec certificate`.
#[derive(Args, Debug, Clone)]
pub struct CertificateArgs {
    #[command(subcommand)]
    pub command: CertificateCommand,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

#[derive(Subcommand, Debug, Clone)]
pub enum CertificateCommand {
    /// Show the cluster's CA and service-account key, and which masters have them.
    Status,
    /// Reissue the certificates of all masters with new keys, without a restart.
    ///
    /// Certificates are renewed automatically long before they expire; use this if a key may have been compromised.
    Rotate,
    /// Rotate the cluster's CA on all masters, without a restart.
    ///
    /// The new CA signs from now on, the old one stays trusted, and clients that trust only the old CA also accept the new one's
    /// certificates, so no order or deadline applies. --finish stops trusting the old CA.
    RotateCa(StepArgs),
    /// Rotate the key that signs service-account tokens, without a restart.
    ///
    /// Tokens signed by the old key are accepted until --finish; pods get new tokens automatically within an hour.
    RotateServiceAccountKey(StepArgs),
}

/// The flags that select the step of a CA or key rotation.
#[derive(Args, Debug, Clone)]
pub struct StepArgs {
    /// Finish the rotation: whatever the old CA or key signed becomes invalid. Kubeconfigs, nodes and pods must have new
    /// credentials by then.
    #[arg(long, conflicts_with = "revert")]
    pub finish: bool,
    /// Revert the rotation: the old CA or key signs again, and whatever the new one has signed stays valid.
    #[arg(long)]
    pub revert: bool,
    /// Finish even if a master does not respond or has not applied the rotation. It applies it when it starts.
    #[arg(long, requires = "finish")]
    pub force: bool,
}

/// Parses the value of `--cluster-signing-duration`.
pub(super) fn signing_duration(text: &str) -> Result<Duration, &'static str> {
    parse_duration(text)
        .filter(|duration| *duration >= MIN_LIFETIME)
        .ok_or("expected a duration of at least 10m, such as 8760h")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_signing_duration_below_ten_minutes_is_rejected() {
        let year = control_plane::DEFAULT_SIGNING_DURATION;
        assert_eq!(signing_duration("8760h"), Ok(year));
        assert_eq!(signing_duration("87600h0m0s"), Ok(year * 10));
        assert_eq!(signing_duration("10m"), Ok(MIN_LIFETIME));
        for invalid in ["9m59s", "0", "-1h", "1y", ""] {
            assert!(signing_duration(invalid).is_err(), "{invalid}");
        }
    }
}
