//! `xebec certificate`: shows and rotates the CA, the service-account key and the masters' certificates.

use admin::certificate::{Step, change, rotate, show};
use anyhow::Result;

use crate::cli::certificate::{CertificateArgs, CertificateCommand};

const AFTER_CA: &str = "Both CAs are trusted. Distribute new kubeconfigs, restart pods that read the CA only once, and create new join tokens; then run \
 `xebec certificate rotate-ca --finish`.";
const AFTER_KEY: &str = "Tokens signed by either key are accepted. Pods get new tokens within an hour; reissue tokens with a longer lifetime, then run \
 `xebec certificate rotate-service-account-key --finish`.";

pub async fn run(args: CertificateArgs) -> Result<()> {
    let cluster = args.cluster.access();
    let client = cluster.client().await?;
    let (what, flags, advice) = match &args.command {
        CertificateCommand::Status => return show(&cluster, &client).await,
        CertificateCommand::Rotate => return rotate(&cluster, &client).await,
        CertificateCommand::RotateCa(flags) => ("ca", flags, AFTER_CA),
        CertificateCommand::RotateServiceAccountKey(flags) => ("service-account-key", flags, AFTER_KEY),
    };
    let step = match (flags.finish, flags.revert) {
        (true, _) => Step::Finish { force: flags.force },
        (_, true) => Step::Revert,
        _ => Step::Begin,
    };
    change(&cluster, &client, what, step).await?;
    if !flags.finish {
        println!("\n{advice}");
    }
    Ok(())
}
