//! Compares what an `xebec install` asks for with the installed configuration, and computes the files that it is to write.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::CommandFactory;
use flag_sources::config_file::Configuration;
use flag_sources::k3s::Environment;
use machine::service::Service;

use super::Cli;
use super::install::{InstallArgs, settings};
use super::layers::{self, Layers, Settings};
use super::parse::{gather, subcommand};
use super::sources::{self, Dropped, Sources};

/// The flags for S3's keys, each with the variable that can replace it.
const S3_KEYS: [(&str, &str); 2] =
    [("etcd-s3-access-key", "AWS_ACCESS_KEY_ID"), ("etcd-s3-secret-key", "AWS_SECRET_ACCESS_KEY")];

/// One call of `xebec install` or `xebec check`.
pub struct Request<'a> {
    pub service: Service,
    /// The command line up to the role.
    pub head: &'a [OsString],
    /// The flags that follow the role.
    pub rest: &'a [OsString],
    /// The command's environment.
    pub environment: &'a Environment,
    pub layers: &'a Layers,
}

/// How the file of `--config` differs from the last time that its path was given.
pub struct Change {
    sources: Sources,
    /// The path under which the file is recorded, if it is.
    path: Option<String>,
    given: Settings,
    pub dropped: Dropped,
}

/// Returns `files` as a configuration in which the file `from` lacks `values`.
pub fn without<'a>(files: &'a [PathBuf], from: &'a Path, values: &'a Settings) -> Option<Configuration<'a>> {
    (!files.is_empty()).then_some(Configuration::LayersWithout { files, from, values })
}

impl Request<'_> {
    /// `path` is the name under which the file of `--config` is recorded.
    pub fn change(&self, path: Option<String>) -> Change {
        // A record without a configuration is left from another installation.
        let sources =
            if self.layers.own.is_empty() { Sources::default() } else { Sources::read(&self.service.sources_file()) };
        // An invalid file removes nothing. Its errors are reported together with those of the other sources.
        let (path, given) = self.read_files(&self.layers.named).map(|given| (path, given)).unwrap_or_default();
        let dropped = path.as_ref().map(|path| sources.dropped(path, &given, sources::exists)).unwrap_or_default();
        Change { sources, path, given, dropped }
    }

    /// Adds the new content of the service's files to `args`. Fails if something that is asked for would not reach the service.
    pub fn complete(&self, change: Change, args: &mut InstallArgs) -> Result<()> {
        let (layers, file) = (self.layers, self.service.config_file());
        let read =
            |files: &[PathBuf]| self.read(self.environment, without(files, &file, &change.dropped.removed), self.rest);
        let own = self.read_files(&layers.own).unwrap_or_default();
        let installed = self.read_files(&layers.installed()).unwrap_or_default();
        let (asked, now) = (read(&layers.asked())?, read(&layers.saved())?);
        if let Some(name) = layers::overridden(&own, &installed, &asked, |name| layers.drop_ins_replace(name)) {
            bail!("nothing was installed: a file in {}.d sets {name}, so change it there", file.display());
        }
        if !installed.contains_key("etcd-s3") && !args.skip_checks {
            self.refuse_keys_of_the_shell(&asked)?;
        }
        args.gives_agent_token = read(&layers.named)?.contains_key("agent-token");
        let typed = self.read(&Environment::new(), None, self.rest)?;
        args.sources = self.record(change, &now, &typed);
        if layers.own.is_empty() {
            args.settings = Some(now);
        } else if now != own {
            args.changed_settings = layers::changed(&own, &now);
            args.settings = Some(now);
        }
        Ok(())
    }

    /// Returns the new record of the settings' sources if it differs, and names the settings that stay although the file lacks them.
    fn record(&self, change: Change, now: &Settings, typed: &Settings) -> Option<String> {
        let Change { mut sources, path, given, dropped } = change;
        sources.record(path.as_deref(), &given, typed, sources::exists);
        if let Some(path) = self.layers.named.first().map(|file| file.display()) {
            let mut staying = Vec::from_iter(dropped.kept.keys().filter(|name| now.contains_key(*name)).cloned());
            staying.retain(|name| !typed.contains_key(name));
            staying.extend(sources.unclaimed_arguments(now, &given));
            if !staying.is_empty() {
                let (names, file) = (staying.join(", "), self.service.config_file());
                eprintln!(
                    "note: these settings are not in {path}, but stay until you remove them from {}: {names}",
                    file.display()
                );
            }
        }
        (sources != Sources::read(&self.service.sources_file())).then(|| sources.render())
    }

    /// Fails if S3's keys are only in the command's environment, which the service does not get.
    fn refuse_keys_of_the_shell(&self, asked: &Settings) -> Result<()> {
        let of_service = self.service.environment();
        for (flag, variable) in S3_KEYS {
            let reaches_service = asked.contains_key(flag) || of_service.iter().any(|(name, _)| name == variable);
            if asked.contains_key("etcd-s3") && !reaches_service && self.environment.contains_key(OsStr::new(variable))
            {
                bail!(
                    "nothing was installed: the service does not get {variable} from this shell; write it into {}, or use --{flag}",
                    self.service.environment_file().display()
                );
            }
        }
        Ok(())
    }

    fn read_files(&self, files: &[PathBuf]) -> Result<Settings> {
        self.read(&Environment::new(), Some(Configuration::Layers(files)), &[])
    }

    /// Returns the settings that these sources give, under Xebec's names.
    fn read(&self, environment: &Environment, files: Option<Configuration<'_>>, rest: &[OsString]) -> Result<Settings> {
        let line = gather(self.service, environment, files, rest)?;
        // Another source may have a flag that is required.
        let all = Cli::command().ignore_errors(true).try_get_matches_from(self.head.iter().chain(&line.arguments))?;
        let given = all.subcommand().and_then(|(_, of)| of.subcommand_matches(self.service.role));
        settings(&subcommand(self.service.role), given.context("expected a role")?)
    }
}
