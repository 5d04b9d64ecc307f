//! The sources from which `xebec install` and `xebec check` take a role's settings. From the lowest priority to the highest, they are the
//! service's environment file, the command's environment, the installed files, the file of `--config`, and the command line.

use std::path::{Path, PathBuf};

use anyhow::Result;
use flag_sources::Flags;
use flag_sources::config_file::Configuration;
use flag_sources::k3s::Environment;
use machine::service::Service;
use serde_json::{Map, Value};

pub type Settings = Map<String, Value>;

pub struct Layers {
    /// The service's environment, overridden by the command's.
    pub environment: Environment,
    /// The files of the agent on a node that becomes a master. Their key `server` stands for `--join`, as in k3s.
    pub inherited: Vec<PathBuf>,
    /// The service's configuration file, if it exists. `xebec install` rewrites it.
    pub own: Vec<PathBuf>,
    /// The service's drop-in files, which it reads at each start. Their settings are not copied to its configuration file.
    pub drop_ins: Vec<PathBuf>,
    /// The file that `--config` names, and its drop-in files.
    pub named: Vec<PathBuf>,
}

impl Layers {
    pub fn find(service: Service, named: Option<&Path>, environment: &Environment) -> Result<Self> {
        let file = service.config_file();
        let (own, drop_ins) = installed_files(service)?.into_iter().partition(|found| *found == file);
        let named = match named {
            Some(named) if named != file => Configuration::WithDropIns(named).files()?,
            _ => Vec::new(),
        };
        let mut inherited = Vec::new();
        let mut variables = service.environment();
        if service == Service::SERVER
            && !file.exists()
            && Service::AGENT.config_file().exists()
            && Service::AGENT.has_joined()
        {
            inherited = installed_files(Service::AGENT)?;
            variables = [Service::AGENT.environment(), variables].concat();
        }
        let variables = variables.into_iter().map(|(name, value)| (name.into(), value.into()));
        Ok(Self { environment: variables.chain(environment.clone()).collect(), inherited, own, drop_ins, named })
    }

    /// Returns the files that the installed service reads.
    pub fn installed(&self) -> Vec<PathBuf> {
        [&self.own[..], &self.drop_ins].concat()
    }

    /// Returns the files whose settings the command asks for.
    pub fn asked(&self) -> Vec<PathBuf> {
        [&self.inherited[..], &self.own, &self.drop_ins, &self.named].concat()
    }

    /// Returns whether the drop-in files replace the list `name`. If they only append to it, reading them twice makes it longer.
    pub fn drop_ins_replace(&self, name: &str) -> bool {
        let value =
            |files: &[PathBuf]| Some(Configuration::Layers(files).entries(&Flags(Vec::new())).ok()?.remove(name)?.1);
        value(&self.drop_ins).is_some_and(|once| Some(once) == value(&[&self.drop_ins[..], &self.drop_ins].concat()))
    }

    /// Returns the files whose settings are saved in the service's configuration file.
    pub fn saved(&self) -> Vec<PathBuf> {
        [&self.inherited[..], &self.own, &self.named].concat()
    }
}

fn installed_files(service: Service) -> Result<Vec<PathBuf>> {
    let mut files = Configuration::WithDropIns(&service.config_file()).files()?;
    files.retain(|file| file.exists());
    Ok(files)
}

/// Returns the names of the settings that differ between `before` and `now`.
pub fn changed(before: &Settings, now: &Settings) -> Vec<String> {
    let removed = before.keys().filter(|name| !now.contains_key(*name));
    let set = now.keys().filter(|name| before.get(*name) != now.get(*name));
    set.chain(removed).cloned().collect()
}

/// Returns the name of a setting that is `asked` for but would have no effect, because a drop-in file gives it another value. `own` are the
/// settings of the service's configuration file, and `installed` those of that file with its drop-in files. A list counts only if it
/// `is_replaced`, because a drop-in file may append to it.
pub fn overridden<'a>(
    own: &Settings,
    installed: &'a Settings,
    asked: &Settings,
    is_replaced: impl Fn(&str) -> bool,
) -> Option<&'a str> {
    let mut of_drop_ins = installed
        .iter()
        .filter(|(name, value)| if value.is_array() { is_replaced(name) } else { own.get(*name) != Some(*value) });
    of_drop_ins.find(|(name, value)| asked.get(*name) != Some(*value)).map(|(name, _)| name.as_str())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn settings(value: Value) -> Settings {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn list_is_overridden_by_a_drop_in_file_that_does_not_append() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("50-own.yaml");
        let layers = Layers {
            environment: Environment::new(),
            inherited: vec![],
            own: vec![],
            drop_ins: vec![file.clone()],
            named: vec![],
        };
        let installed = settings(json!({"tls-san": ["a"]}));
        let asked = settings(json!({"tls-san": ["a", "b"]}));
        for (text, expected) in [("tls-san: [a]", Some("tls-san")), ("tls-san+: [a]", None), ("debug: true", None)] {
            std::fs::write(&file, text).unwrap();
            assert_eq!(
                overridden(&Settings::new(), &installed, &asked, |name| layers.drop_ins_replace(name)),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn setting_that_a_drop_in_file_would_override_is_named() {
        let own = settings(json!({"max-pods": "100", "https-port": "1"}));
        let installed = settings(json!({"max-pods": "200", "https-port": "1"}));
        for (asked, expected) in [
            (json!({"max-pods": "200", "https-port": "2"}), None),
            (json!({"max-pods": "300", "https-port": "1"}), Some("max-pods")),
        ] {
            assert_eq!(overridden(&own, &installed, &settings(asked), |_| false), expected);
        }
    }
}
