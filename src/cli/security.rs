//! Flags of authentication, authorization and admission, named as kube-apiserver's, and the digests by which masters compare them.

mod authentication;
mod authorization;
mod oidc;
mod service_accounts;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::{Path, PathBuf};

use admission::AdmissionOptions;
use anyhow::{Context, Result};
use api_server::{AuditConfig, SecurityOptions};
use auth::AuthorizationConfiguration;
use clap::Args;
use config_files::fingerprint;
use features::Features;
use webhook_client::Webhook;

use super::ServerArgs;

/// Flags of authentication, authorization and admission. They must be the same on all masters.
#[derive(Args, Debug, Clone)]
pub struct SecurityArgs {
    #[command(flatten, next_help_heading = "Authentication")]
    authentication: authentication::AuthenticationArgs,
    #[command(flatten, next_help_heading = "Service accounts")]
    service_accounts: service_accounts::ServiceAccountArgs,
    #[command(flatten, next_help_heading = "Authorization")]
    authorization: authorization::AuthorizationArgs,
    #[command(flatten)]
    admission: AdmissionArgs,
}

#[derive(Args, Debug, Clone)]
pub struct AdmissionArgs {
    /// Admission plugins to run beside the default ones: AlwaysPullImages, DenyServiceExternalIPs, EventRateLimit,
    /// ExtendedResourceToleration, ImagePolicyWebhook, LimitPodHardAntiAffinityTopology, OwnerReferencesPermissionEnforcement,
    /// PodNodeSelector, PodTolerationRestriction.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', help_heading = "Admission")]
    enable_admission_plugins: Vec<String>,
    /// Default admission plugins not to run.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', help_heading = "Admission")]
    disable_admission_plugins: Vec<String>,
    /// AdmissionConfiguration file: the default Pod Security level and its exemptions, and the settings of other plugins.
    #[arg(long, value_name = "FILE", help_heading = "Admission")]
    admission_control_config_file: Option<PathBuf>,
}

impl AdmissionArgs {
    pub fn load(&self, features: Features) -> Result<AdmissionOptions> {
        Ok(AdmissionOptions::load(
            &self.enable_admission_plugins,
            &self.disable_admission_plugins,
            self.admission_control_config_file.as_deref(),
            features,
        )?)
    }
}

impl SecurityArgs {
    fn load(
        &self,
        of_modes: authorization::OfModes,
        features: Features,
        fingerprints: &mut Fingerprints,
    ) -> Result<SecurityOptions> {
        let service_accounts = self.service_accounts.load()?;
        Ok(SecurityOptions {
            authentication: self.authentication.load(&service_accounts.issuers, features, fingerprints)?,
            authorization: self.authorization.load(of_modes, features, fingerprints)?,
            service_accounts,
            admission: self.admission.load(features)?,
        })
    }

    /// Loads the security options for envtest as kube-apiserver does: any authorizers are allowed, and NodeRestriction is opt-in.
    pub fn for_envtest(&self, features: Features) -> Result<SecurityOptions> {
        let (mut args, plugin) = (self.clone(), "NodeRestriction".to_owned());
        if !args.admission.enable_admission_plugins.contains(&plugin) {
            args.admission.disable_admission_plugins.push(plugin);
        }
        args.load(AuthorizationConfiguration::of_test_flags, features, &mut Fingerprints::default())
    }
}

/// The digest of each security flag's setting, by the flag's name. A flag that has its default has no entry.
#[derive(Clone, Default)]
struct Fingerprints(BTreeMap<&'static str, String>);

impl Fingerprints {
    fn add(&mut self, flag: &'static str, setting: Option<impl Debug>) {
        self.0.extend(setting.map(|setting| (flag, fingerprint(&format!("{setting:?}")))));
    }

    fn add_unless_default<T: Debug + Default>(&mut self, flag: &'static str, setting: &T) {
        self.add(flag, (format!("{setting:?}") != format!("{:?}", T::default())).then_some(setting));
    }
}

/// The API server's security and audit settings, read from the flags and from the files that they name.
#[derive(Clone)]
pub struct Security {
    pub options: SecurityOptions,
    pub audit: Option<AuditConfig>,
    /// Warnings about settings in the configuration files that have no effect.
    pub warnings: Vec<String>,
    at_start: Fingerprints,
}

impl Security {
    /// Loads and validates the security and audit settings and their files, without opening a connection.
    pub fn load(server: &ServerArgs, features: Features) -> Result<Self> {
        let mut at_start = Fingerprints::default();
        let options = server.security.load(AuthorizationConfiguration::of_flags, features, &mut at_start)?;
        let audit = server.audit.config(&server.data_dir.join("server"))?;
        let policy = audit.as_ref().and_then(|audit| audit.policy_file.as_deref());
        let policy = policy.map(config_files::read).transpose().context("--audit-policy-file")?;
        let ignored = audit.as_ref().map(AuditConfig::check_policy).transpose()?;
        let warning = |field| format!("--audit-policy-file: the unknown field {field} is ignored");
        let warnings = ignored.into_iter().flatten().map(warning).collect();
        at_start.add("--audit-policy-file", policy.as_deref().map(fingerprint));
        at_start.add(
            "--audit-webhook-*",
            audit.as_ref().and_then(|audit| Some(audit.webhook.as_ref()?.webhook.to_string())),
        );
        at_start.add_unless_default("--service-account-* or --api-audiences", &options.service_accounts);
        at_start.add_unless_default("--*-admission-plugins or --admission-control-config-file", &options.admission);
        at_start.add_unless_default("--history-*", &server.journal);
        Ok(Self { options, audit, warnings, at_start })
    }

    /// Returns fingerprints of the security settings that are in effect now. The paths of files are not part of a fingerprint.
    pub fn fingerprints(&self) -> BTreeMap<&'static str, String> {
        let SecurityOptions { authentication, authorization, admission, .. } = &self.options;
        let mut all = self.at_start.clone();
        all.add("--authentication-config", authentication.configuration.fingerprint());
        all.add("--token-auth-file", authentication.token_file.fingerprint());
        all.add("--authorization-config", authorization.fingerprint());
        all.add("staticManifestsDir", admission.manifest_hashes());
        all.0
    }
}

/// The webhook of the kubeconfig that `flag` names.
pub(super) fn webhook(flag: &'static str, file: Option<&Path>) -> Result<Option<Webhook>> {
    file.map(Webhook::load).transpose().context(flag)
}
