//! Computes the configuration that an `xebec install` or `xebec check` asks for (ADR 0166).
//!
//! Without a file, the flags are added to the installed settings. With one, the files and the flags replace them, except for those that
//! tie the machine to its data and its cluster.

#[cfg(test)]
mod tests;

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use clap::error::ErrorKind::{InvalidValue, NoEquals, TooManyValues, UnknownArgument};
use clap::{Arg, CommandFactory, value_parser};
use cluster_settings::{ClusterSettings, Values};
use flag_sources::Flags;
use flag_sources::config_file::Configuration;
use flag_sources::k3s::{self, Environment};
use machine::service::Service;
use serde_json::{Map, Value};

use super::Cli;
use super::install::{InstallArgs, item_name, settings};
use super::parse::{subcommand, translate};

/// Settings under the names of Xebec's flags.
type Settings = Map<String, Value>;

/// The settings that stay unless they are given, like those of the cluster.
const IDENTITY: [&str; 5] = ["data-dir", "node-name", "server", "join", "disable-agent"];
/// The settings that also stay once the machine has worked: its addresses, its runtime and the place of its volumes.
#[rustfmt::skip]
const IN_USE: [&str; 11] = [
    "advertise-address", "bind-address", "node-ip", "node-external-ip", "network-interface", "https-port", "store-peer-port",
    "store-client-port", "container-runtime-endpoint", "snapshotter", "default-local-storage-path",
];
/// The flags for S3's keys, each with the variable that can replace it.
const S3_KEYS: [(&str, &str); 2] =
    [("etcd-s3-access-key", "AWS_ACCESS_KEY_ID"), ("etcd-s3-secret-key", "AWS_SECRET_ACCESS_KEY")];

/// One call of `xebec install` or `xebec check`.
pub struct Request<'a> {
    service: Service,
    /// The command line up to the role.
    head: &'a [OsString],
    /// The flags that follow the role.
    rest: &'a [OsString],
    /// The command's environment.
    environment: &'a Environment,
    installed: Installed,
    /// The files that are to replace the installed configuration.
    pub files: Vec<PathBuf>,
    /// Whether `--config` names the service's own file, to which the others are then added.
    extends: bool,
}

/// The files of an installed service.
#[derive(Default)]
struct Installed {
    /// The service's configuration file, which `xebec install` rewrites. It may not exist yet.
    file: PathBuf,
    /// Where the settings in that file come from: the file itself, or the agent's files on a node that becomes a master.
    sources: Vec<PathBuf>,
    /// The service reads these at each start, so their settings are not copied to its configuration file.
    drop_ins: Vec<PathBuf>,
    environment: Vec<(String, String)>,
    /// Whether the machine's first installation has not succeeded yet.
    is_unfinished: bool,
}

impl Installed {
    fn find(service: Service) -> Result<Self> {
        let existing = |service: Service| {
            let files = Configuration::WithDropIns(&service.config_file()).files()?;
            anyhow::Ok(files.into_iter().filter(|file| file.exists()))
        };
        let (file, agent, mut environment) = (service.config_file(), Service::AGENT, service.environment());
        let (mut sources, drop_ins): (Vec<_>, _) = existing(service)?.partition(|found| *found == file);
        // The agent's key `server` stands for `--join`, as in k3s.
        if service == Service::SERVER && sources.is_empty() && agent.config_file().exists() && agent.has_joined() {
            sources.extend(existing(agent)?);
            environment = [agent.environment(), environment].concat();
        }
        let is_unfinished = file.exists() && service.unfinished_file().exists();
        Ok(Self { file, sources, drop_ins, environment, is_unfinished })
    }
}

impl<'a> Request<'a> {
    pub fn new(
        service: Service,
        head: &'a [OsString],
        rest: &'a [OsString],
        environment: &'a Environment,
    ) -> Result<Self> {
        Ok(Self {
            service,
            head,
            rest,
            environment,
            installed: Installed::find(service)?,
            files: Vec::new(),
            extends: false,
        })
    }

    /// Adds a file of `--config` with its drop-in files. `/dev/null` stands for no file. Any other must have a setting, because an empty
    /// pipe means that the command before it has failed.
    pub fn add(&mut self, file: &Path) -> Result<()> {
        if std::path::absolute(file).is_ok_and(|path| path == self.installed.file) {
            self.extends = true;
        } else if file != Path::new("/dev/null") {
            let named = Configuration::WithDropIns(file);
            ensure!(!named.entries(&Flags::default())?.is_empty(), "--config: {} has no setting", file.display());
            self.files.extend(named.files()?);
        }
        Ok(())
    }

    pub fn installed_files(&self) -> Vec<PathBuf> {
        [&self.installed.sources[..], &self.installed.drop_ins].concat()
    }

    /// Returns the flags that the service would run with.
    pub fn line(&self) -> Result<k3s::Line> {
        let variables = self.installed.environment.iter().map(|(name, value)| (name.into(), value.into()));
        let environment = variables.chain(self.environment.clone()).collect();
        let (base, files) = self.layers(&self.installed.drop_ins)?;
        translate(&super::k3s::role(self.service.role), &environment, self.over(&base, &files), self.rest)
    }

    /// Says which settings an installation with these flags would have to remove.
    pub fn note_removals(&self) -> Result<()> {
        if let Some(names) = self.removals(&self.asked(&[])?)? {
            eprintln!("note: the new configuration lacks these installed settings: {names}");
        }
        Ok(())
    }

    /// Adds the new content of the service's file to `args`. Fails if a setting would go unasked, or would not reach the service.
    pub fn complete(&self, args: &mut InstallArgs) -> Result<()> {
        let Installed { file, drop_ins, is_unfinished, .. } = &self.installed;
        ensure!(!args.prune || self.extends || !self.files.is_empty(), "nothing was installed: --prune needs --config");
        let (before, now, asked) = (self.before()?, self.asked(&[])?, self.asked(drop_ins)?);
        if let Some(name) = overridden(&asked, &self.read(&Environment::new(), self.over(&now, drop_ins), &[])?) {
            bail!("nothing was installed: a file in {}.d sets {name}, so change it there", file.display());
        }
        if let Some(names) = self.removals(&now)? {
            ensure!(
                args.prune || *is_unfinished,
                "nothing was installed, because the new configuration lacks these installed settings: {names}\nfix: to keep them, give \
                 all your files, each with --config, or add `--config {}` and end the keys of your lists with `+`; to remove them, add \
                 --prune",
                file.display()
            );
            eprintln!("note: these settings are removed: {names}");
        }
        if !self.extends && (!self.files.is_empty() || *is_unfinished) {
            let given = self.read(self.environment, Configuration::Layers(&self.files), self.rest)?;
            let names = lacking(&asked, &given).join(", ");
            if !names.is_empty() {
                let files = Vec::from_iter([file].into_iter().chain(drop_ins).map(|file| file.display().to_string()));
                eprintln!(
                    "note: these settings were not given, and stay until you remove them from {}: {names}",
                    files.join(" or ")
                );
            }
        }
        if !args.skip_checks {
            self.reject_keys_of_the_shell(&asked)?;
        }
        if file.exists() {
            args.changed_settings = changed(&before, &now);
        }
        args.settings = (!file.exists() || now != before).then_some(now);
        Ok(())
    }

    /// Returns the settings and items that `now` lacks, if there are any. A switch that is set to `false` is given, and does not count.
    fn removals(&self, now: &Settings) -> Result<Option<String>> {
        if self.files.is_empty() {
            return Ok(None);
        }
        let mut before = self.before()?;
        let merged = self.read(self.environment, self.over(&before, &self.files), self.rest)?;
        before.retain(|name, value| !value.is_boolean() || merged.contains_key(name));
        Ok(Some(lacking(&before, now).join(", ")).filter(|names| !names.is_empty()))
    }

    /// Fails if S3 is turned on with keys that are only in the command's environment, which the service does not get.
    fn reject_keys_of_the_shell(&self, asked: &Settings) -> Result<()> {
        let installed = self.read(&Environment::new(), Configuration::Layers(&self.installed_files()), &[])?;
        let is_new = asked.contains_key("etcd-s3") && !installed.contains_key("etcd-s3");
        for (flag, variable) in S3_KEYS {
            let reaches_service =
                asked.contains_key(flag) || self.installed.environment.iter().any(|(name, _)| name == variable);
            ensure!(
                !is_new || reaches_service || !self.environment.contains_key(OsStr::new(variable)),
                "nothing was installed: the service does not get {variable} from this shell; write it into {}, or use --{flag}",
                self.service.environment_file().display()
            );
        }
        Ok(())
    }

    /// Returns the installed settings, without those of the service's drop-in files.
    fn before(&self) -> Result<Settings> {
        self.read(&Environment::new(), Configuration::Layers(&self.installed.sources), &[])
    }

    /// Returns the settings that the command asks for, with those of `drop_ins`.
    fn asked(&self, drop_ins: &[PathBuf]) -> Result<Settings> {
        let (base, files) = self.layers(drop_ins)?;
        self.read(self.environment, self.over(&base, &files), self.rest)
    }

    /// Returns the installed settings that stay whatever files there are, and the files to read over them.
    fn layers(&self, drop_ins: &[PathBuf]) -> Result<(Settings, Vec<PathBuf>)> {
        if self.files.is_empty() {
            return Ok((Settings::new(), [&self.installed.sources, drop_ins].concat()));
        }
        let of_cluster = ClusterSettings::new(&Values::new(), false)?.all_values();
        let is_in_use = |name| !self.installed.is_unfinished && IN_USE.contains(&name);
        let stays = |name| IDENTITY.contains(&name) || is_in_use(name) || of_cluster.contains_key(name);
        let before = self.before()?;
        let kept =
            before.iter().filter(|(name, _)| stays(name.as_str())).map(|(name, value)| (name.clone(), value.clone()));
        let extended = if self.extends { &self.installed.sources[..] } else { &[] };
        Ok((kept.collect(), [extended, drop_ins, &self.files].concat()))
    }

    fn over<'b>(&'b self, base: &'b Settings, files: &'b [PathBuf]) -> Configuration<'b> {
        Configuration::Over { source: &self.installed.file, base, files }
    }

    /// Returns the settings that these sources give. It does not check their values: a setting that is to go may have become invalid, and
    /// another source may have a flag that is required.
    fn read(&self, environment: &Environment, files: Configuration<'_>, rest: &[OsString]) -> Result<Settings> {
        let name = self.service.role;
        let role = k3s::Role { invalid_values: Box::new(|_| Vec::new()), ..super::k3s::role(name) };
        let line = translate(&role, environment, files, rest)?;
        let as_text = |flag: Arg| {
            if flag.get_action().takes_values() { flag.value_parser(value_parser!(OsString)) } else { flag }
        };
        let verb = self.head[1].to_string_lossy();
        let command =
            Cli::command().mut_subcommand(&verb, |verb| verb.mut_subcommand(name, |role| role.mut_args(as_text)));
        // After such an error, the parser would skip all further settings.
        if let Err(error) = command.clone().try_get_matches_from(self.head.iter().chain(&line.arguments))
            && matches!(error.kind(), InvalidValue | NoEquals | TooManyValues | UnknownArgument)
        {
            bail!("nothing was installed, because {} must be corrected first:\n{error}", self.installed.file.display());
        }
        let all = command.ignore_errors(true).try_get_matches_from(self.head.iter().chain(&line.arguments))?;
        let given = all.subcommand().and_then(|(_, of)| of.subcommand_matches(name));
        settings(&subcommand(name), given.context("expected a role")?)
    }
}

/// Names the settings of `all` that `some` lacks. Each item of a list counts, but not the value of a `NAME=VALUE`. A taint's effect
/// counts.
fn lacking(all: &Settings, some: &Settings) -> Vec<String> {
    let of_setting = |(name, value): (&String, &Value)| match (value, some.get(name)) {
        (Value::Array(items), Some(Value::Array(others))) => {
            let key = |item: &Value| match item.as_str().and_then(|text| text.rsplit_once(':')) {
                Some((_, effect)) if name == "node-taint" => {
                    format!("{}:{effect}", item_name(item).split(':').next().unwrap_or_default())
                }
                _ => item_name(item).to_owned(),
            };
            let lost = items.iter().map(key).filter(|item| others.iter().all(|other| key(other) != *item));
            lost.map(|item| format!("{name} {item}")).collect()
        }
        (_, None) => vec![name.clone()],
        _ => Vec::new(),
    };
    all.iter().flat_map(of_setting).collect()
}

/// Returns the names of the settings that differ between `before` and `now`.
fn changed(before: &Settings, now: &Settings) -> Vec<String> {
    let removed = before.keys().filter(|name| !now.contains_key(*name));
    let set = now.keys().filter(|name| before.get(*name) != now.get(*name));
    set.chain(removed).cloned().collect()
}

/// Names a setting that is `asked` for, but is not what the service has `in_effect`. A drop-in file may append to a list.
fn overridden(asked: &Settings, in_effect: &Settings) -> Option<String> {
    let mut single = in_effect.iter().filter(|(_, value)| !value.is_array());
    let differing = single.find(|(name, value)| asked.get(*name) != Some(value)).map(|(name, _)| name.clone());
    differing.or_else(|| lacking(asked, in_effect).pop())
}
