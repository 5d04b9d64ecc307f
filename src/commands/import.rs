//! `xebec import`: copies another cluster's datastore, in one pass, into the data directory of a new cluster's first master (ADR 0092).

mod endpoint;
mod progress;
mod source;

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cluster_import::{Converter, Credentials, EncryptionConfig, KUBEADM_PKI, Report};
use file_util::text_file;
use masters::Put;

use super::local_master::LocalMaster;
use crate::cli::import::ImportArgs;
use progress::Progress;
use source::Source;

pub fn run(args: &ImportArgs) -> Result<()> {
    let file = args.file.as_ref().map(|file| file.display().to_string());
    let name = file.or(args.endpoints.clone()).unwrap_or_default();
    import(args).with_context(|| format!("nothing was imported from {name}"))
}

fn import(args: &ImportArgs) -> Result<()> {
    let mut source = Source::open(args)?;
    let revision = source.revision;
    let pki_dir = pki_dir(args);
    let credentials = Credentials::read(&pki_dir).context("--pki-dir")?;
    let mut converter = Converter::new(&args.etcd_prefix, encryption(args, &pki_dir)?);
    let copy = |put: &mut Put<'_>| {
        let mut progress = Progress::new(source.keys);
        source.read(&mut |key, value| {
            progress.step();
            let converted = converter.convert(key, value);
            let converted = converted.with_context(|| key.escape_ascii().to_string())?;
            converted.map_or(Ok(()), &mut *put)
        })?;
        drop(progress);
        let (allocations, survey) = converter.finish();
        allocations.into_iter().chain(survey.local_class()).try_for_each(put)?;
        let mut given = args.settings();
        // k3s runs its controllers on the host, and kubeadm in a pod, whose zone is UTC.
        if credentials.is_k3s {
            given.insert(cluster_settings::CRON_TIME_ZONE.into(), machine::time_zone());
        }
        let settings = survey.conclude(&credentials, &given)?;
        let report = Report { survey: &survey, credentials: &credentials, settings: &settings };
        // Whoever reads it may have gone.
        let _ = write!(std::io::stdout().lock(), "{report}");
        ensure!(
            args.skip_unsupported || !survey.has_unsupported(),
            "it has data that Xebec cannot serve. Rewrite objects of an old version in the old cluster (`kubectl get RESOURCE -A -o \
             json | kubectl replace -f -`), or leave them all out with --skip-unsupported"
        );
        if !args.dry_run {
            source.ensure_unchanged()?;
        }
        Ok(settings)
    };
    if args.dry_run {
        copy(&mut |_| Ok(()))?;
        eprintln!("This was a dry run: nothing was written.");
        return Ok(());
    }
    let data_dir = LocalMaster::find(args.data_dir.as_deref())?.data_dir;
    masters::import(&data_dir, revision, &credentials.files, copy)?;
    eprintln!(
        "The cluster is in {}. With the old control plane stopped, run `xebec migrate control-plane` on this machine.",
        data_dir.display()
    );
    Ok(())
}

fn pki_dir(args: &ImportArgs) -> PathBuf {
    let of_k3s = || {
        let file = std::path::absolute(args.file.as_ref()?).ok()?;
        let db = file.ancestors().find(|folder| folder.ends_with("db"))?;
        Some(db.with_file_name("tls")).filter(|tls| tls.is_dir())
    };
    args.pki_dir.clone().or_else(of_k3s).unwrap_or_else(|| KUBEADM_PKI.into())
}

fn encryption(args: &ImportArgs, pki_dir: &Path) -> Result<EncryptionConfig> {
    let of_k3s = Some(pki_dir.join("../cred/encryption-config.json")).filter(|file| file.exists());
    let Some(file) = args.encryption_provider_config.clone().or(of_k3s) else {
        return Ok(EncryptionConfig::default());
    };
    let flag = || format!("--encryption-provider-config {}", file.display());
    EncryptionConfig::parse(&text_file::read(&file).with_context(flag)?).with_context(flag)
}
