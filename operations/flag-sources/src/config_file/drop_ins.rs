//! A configuration file together with the YAML files in `FILE.d`, merged as k3s merges them: in the order of their names, a later
//! value replaces an earlier one, and a key that ends in `+` appends.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::{Map, Value};

use super::{flags_of, read};
use crate::Flags;

#[derive(Clone, Copy)]
pub enum Configuration<'a> {
    Alone(&'a Path),
    WithDropIns(&'a Path),
    /// Several files, each of which is merged over the earlier ones as a drop-in file is.
    Layers(&'a [PathBuf]),
    /// Layers over the entries `base`, which were taken from the file `source`.
    Over {
        source: &'a Path,
        base: &'a Map<String, Value>,
        files: &'a [PathBuf],
    },
}

/// The data for one key of the merged configuration: the names of the files that set the key, as one string, and the flags that the key
/// translates to.
type Key = (String, Vec<String>);

impl Configuration<'_> {
    /// Converts each key of the configuration to the command-line flags that it stands for. Fails with the error of the first key whose
    /// value has the wrong form.
    pub fn flags(self, command: &Flags) -> Result<Vec<Key>> {
        self.flags_by_key(command)?.into_iter().collect()
    }

    /// Translates the merged configuration files into flags, with one result for each configuration key. A result has the names of the
    /// files that set the key and the flags that the key translates to. It is an error if the key's value has the wrong form.
    pub(crate) fn flags_by_key(self, command: &Flags) -> Result<Vec<Result<Key>>> {
        let mut entries = Vec::from_iter(self.entries(command)?);
        // Two keys may name one flag, such as k3s' name and Xebec's. The later file's must come last.
        if let Self::Layers(files) | Self::Over { files, .. } = self {
            entries.sort_by_key(|(_, (source, _))| {
                let is_last = |file: &str| source == file || source.ends_with(&format!(" or {file}"));
                files.iter().rposition(|file| is_last(&file.to_string_lossy()))
            });
        }
        let flags = entries.into_iter().map(|(name, (source, value))| {
            let flags = flags_of([(name, value)].into_iter().collect(), command);
            let flags = flags.with_context(|| format!("in the configuration file {source}"))?;
            Ok((source, flags))
        });
        Ok(flags.collect())
    }

    /// Merges the configuration files. Returns for each key the names of the files that its value comes from, and the merged value.
    pub fn entries(self, command: &Flags) -> Result<BTreeMap<String, (String, Value)>> {
        let mut entries = BTreeMap::new();
        if let Self::Over { source, base, .. } = self {
            entries
                .extend(base.iter().map(|(name, value)| (name.clone(), (source.display().to_string(), value.clone()))));
        }
        for file in self.files()? {
            for (key, value) in read(&file, command)? {
                let (name, file) = (key.trim_end_matches('+'), file.display());
                // A template's unset variable must not remove a setting that stays unless it is given.
                if matches!(self, Self::Over { base, .. } if base.contains_key(name))
                    && (value.is_null() || value == "")
                {
                    continue;
                }
                let entry = match entries.remove(name).filter(|_| name != key) {
                    Some((files, earlier)) => {
                        (format!("{files} or {file}"), [earlier, value].into_iter().flat_map(items).collect())
                    }
                    None => (file.to_string(), value),
                };
                entries.insert(name.to_owned(), entry);
            }
        }
        Ok(entries)
    }

    /// Returns the configuration file and its drop-in files. The file itself may be missing if it has drop-in files.
    pub fn files(self) -> Result<Vec<PathBuf>> {
        let file = match self {
            Self::Alone(file) => return Ok(vec![file.to_owned()]),
            Self::Layers(files) | Self::Over { files, .. } => return Ok(files.to_vec()),
            Self::WithDropIns(file) => file,
        };
        let mut folder = file.as_os_str().to_owned();
        folder.push(".d");
        let listed = std::fs::read_dir(&folder).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
        let mut files: Vec<PathBuf> = match listed {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            listed => listed.with_context(|| format!("cannot read {}", folder.display()))?,
        };
        files.retain(|file| {
            let name = file.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
            !name.starts_with('.') && (name.ends_with(".yaml") || name.ends_with(".yml"))
        });
        files.sort();
        if files.is_empty() || file.exists() {
            files.insert(0, file.to_owned());
        }
        Ok(files)
    }
}

fn items(value: Value) -> Vec<Value> {
    match value {
        Value::Array(items) => items,
        Value::Null => Vec::new(),
        one => vec![one],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_layer_replaces_or_extends_only_its_own_keys_and_its_flags_come_last() {
        let folder = tempfile::tempdir().unwrap();
        // The first path ends with the second, as `/etc/xebec/server.yaml` does with `server.yaml`.
        let named = folder.path().join("server.yaml");
        let files = [folder.path().join(named.strip_prefix("/").unwrap()), named];
        std::fs::create_dir_all(files[0].parent().unwrap()).unwrap();
        std::fs::write(&files[0], "{data-dir: /srv, disable-agent: true, tls-san: [a], network-backend: vxlan}")
            .unwrap();
        std::fs::write(&files[1], "{disable-agent: false, tls-san+: [b], flannel-backend: none}").unwrap();
        let keys = Configuration::Layers(&files).flags(&Flags(Vec::new())).unwrap();
        let flags = Vec::from_iter(keys.into_iter().flat_map(|(_, flags)| flags)).join(" ");
        assert_eq!(flags, "--data-dir=/srv --network-backend=vxlan --flannel-backend=none --tls-san=a --tls-san=b");
    }
}
