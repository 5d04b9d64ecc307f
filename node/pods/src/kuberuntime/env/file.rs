//! Reads environment variables from a file in one of the pod's volumes (`fileKeyRef`, KEP-3721). The file has lines of `NAME='value'`, as a
//! shell reads them.
//!
//! The pod writes that file, so it may be a symlink, a pipe, or of unbounded size. No error reveals the file's content.
//!
//! Upstream: `pkg/kubelet/util/env`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use features::{Features, KubernetesVersion};
use k8s_openapi::api::core::v1::FileKeySelector;
use rustix::fs::{Mode, OFlags, ResolveFlags, open, openat2};

/// The maximum number of bytes that are read from an environment file.
const MAX_BYTES: u64 = 1 << 20;
const BLANKS: [char; 2] = [' ', '\t'];

#[derive(Debug, thiserror::Error)]
pub enum EnvFileError {
    #[error("cannot find the volume {0:?} referenced by FileKeyRef")]
    Volume(String),
    #[error("couldn't parse env file {0:?}: {1}")]
    Read(String, #[source] io::Error),
    #[error("couldn't parse env file {path:?}: line {line}: {why}")]
    Syntax { path: String, line: usize, why: &'static str },
    #[error("environment variable key {key:?} not found in file {path:?}")]
    Missing { key: String, path: String },
}

/// Reads a variable's value from an environment file. Returns `None` if the variable is optional and the file or the key is missing.
/// Before Kubernetes 1.38 an empty value counts as missing, and the syntax is less strict.
pub(super) fn value(
    selector: &FileKeySelector,
    volumes: &BTreeMap<String, PathBuf>,
    features: Features,
) -> Result<Option<String>, EnvFileError> {
    let is_strict = features.since(KubernetesVersion::V1_38);
    let (key, path) = (selector.key.clone(), selector.path.clone());
    let volume = volumes.get(&selector.volume_name);
    let volume = volume.ok_or_else(|| EnvFileError::Volume(selector.volume_name.clone()))?;
    let optional = selector.optional == Some(true);
    let text = match read(volume, &path) {
        Err(error) if optional && error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(EnvFileError::Read(path, error)),
        Ok(text) => text,
    };
    match find(&text, &key, is_strict) {
        Err((line, why)) => Err(EnvFileError::Syntax { path, line, why }),
        Ok(Some(value)) if is_strict || !value.is_empty() => Ok(Some(value)),
        Ok(_) if optional => Ok(None),
        Ok(_) => Err(EnvFileError::Missing { key, path }),
    }
}

/// Reads a file in a volume. Symlinks are resolved as if the volume were the root directory.
fn read(volume: &Path, path: &str) -> io::Result<String> {
    let root = open(volume, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    // Only looked at first: to open a device or a pipe may block, or have effects.
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let found = File::from(openat2(root, path, flags, Mode::empty(), resolve)?);
    if !found.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let number = std::os::fd::AsRawFd::as_raw_fd(&found);
    let mut bytes = Vec::new();
    let file = File::open(format!("/proc/self/fd/{number}"))?;
    file.take(MAX_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_BYTES { Err(io::Error::other("larger than 1 MiB")) } else { Ok(super::text_of(&bytes)) }
}

/// Returns the first value of `key` in an environment file, or `None` if the file does not have the key. If an invalid line is
/// found first, it fails with that line's number and the reason.
fn find(text: &str, key: &str, is_strict: bool) -> Result<Option<String>, (usize, &'static str)> {
    let mut lines = text.lines().zip(1..);
    while let Some((line, number)) = lines.next() {
        let line = line.trim_start_matches(BLANKS);
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (name, rest) = line.split_once('=').ok_or((number, "missing '='"))?;
        if name.is_empty() || name.ends_with(BLANKS) {
            return Err((number, "a name must stand directly before '='"));
        }
        let value = if rest.starts_with(BLANKS) {
            // For a shell the value is empty, and what follows is a command.
            if is_strict && !is_blank_or_comment(rest) {
                return Err((number, "unexpected content after whitespace following '='"));
            }
            String::new()
        } else {
            quoted(rest, lines.by_ref().map(|(line, _)| line), is_strict).map_err(|why| (number, why))?
        };
        if name == key {
            return Ok(Some(value));
        }
    }
    Ok(None)
}

fn is_blank_or_comment(text: &str) -> bool {
    text.trim_start_matches(BLANKS).chars().next().is_none_or(|first| first == '#')
}

/// Parses a value in single quotes that begins in `first` and may continue in the `further` lines.
fn quoted<'a>(first: &'a str, further: impl Iterator<Item = &'a str>, is_strict: bool) -> Result<String, &'static str> {
    let first = first.strip_prefix('\'');
    let first = first.ok_or("value must be enclosed in single quotes")?;
    let mut value = String::new();
    for line in std::iter::once(first).chain(further) {
        let Some((last, after)) = line.split_once('\'') else {
            value.extend([line, "\n"]);
            continue;
        };
        // For a shell, a `#` without a blank before it belongs to the value.
        return if is_blank_or_comment(after) && !(is_strict && after.starts_with('#')) {
            Ok(value + last)
        } else {
            Err("unexpected content after closing quote")
        };
    }
    Err("unclosed single quote")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn env_file_syntax_matches_the_kubelet() {
        for (text, expected) in [
            ("# note\n\n  A='1' # one\nA='2'", Ok("1")),
            ("B='x\nA=y'\r\nA='$B \\n\n\"two\"'\r\n", Ok("$B \\n\n\"two\"")),
            ("A= # none", Ok("")),
            ("A='1'\nbroken", Ok("1")),
            ("B='1'\nbroken", Err(2)),
            ("A=1", Err(1)),
            ("A ='1'", Err(1)),
            ("='1'", Err(1)),
            ("A='1'x", Err(1)),
            ("\nA='1\n", Err(2)),
        ] {
            for is_strict in [false, true] {
                let found = find(text, "A", is_strict).map_err(|(line, _)| line);
                assert_eq!(found, expected.map(|value| Some(value.to_owned())), "{text}");
            }
        }
    }

    #[test]
    fn kubernetes_1_38_publishes_empty_values_and_rejects_what_a_shell_reads_differently() {
        let volume = tempfile::tempdir().unwrap();
        let volumes = [("v".to_owned(), volume.path().to_owned())].into();
        let selector =
            FileKeySelector { volume_name: "v".into(), path: "env".into(), key: "A".into(), optional: Some(true) };
        for (text, expected) in [
            ("B='1'", [Some(None), Some(None)]),
            ("A=''", [Some(None), Some(Some(""))]),
            ("A= '1'", [Some(None), None]),
            ("A='1'#2", [Some(Some("1")), None]),
        ] {
            std::fs::write(volume.path().join("env"), text).unwrap();
            let found = [KubernetesVersion::V1_37, KubernetesVersion::V1_38]
                .map(|version| value(&selector, &volumes, Features::of(version)).ok());
            assert_eq!(found, expected.map(|result| result.map(|value| value.map(String::from))), "{text}");
        }
    }

    #[test]
    fn env_file_is_read_only_if_it_is_a_regular_file_inside_its_volume() {
        let directory = tempfile::tempdir().unwrap();
        let (volume, outside) = (directory.path().join("v"), directory.path().join("outside"));
        std::fs::create_dir(&volume).unwrap();
        std::fs::write(&outside, "A='of the node'").unwrap();
        std::fs::write(volume.join("env"), "A='1'").unwrap();
        std::os::unix::fs::symlink(&outside, volume.join("absolute")).unwrap();
        std::os::unix::fs::symlink("../outside", volume.join("relative")).unwrap();
        nix::unistd::mkfifo(&volume.join("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let volumes = [("v".to_owned(), volume)].into();
        let ask = |path: &str, key: &str, optional| {
            let selector = FileKeySelector {
                volume_name: "v".into(),
                path: path.into(),
                key: key.into(),
                optional: Some(optional),
            };
            value(&selector, &volumes, Features::NEWEST).ok()
        };
        assert_eq!(ask("env", "A", false), Some(Some("1".into())));
        for (path, key) in [("env", "B"), ("none", "A"), ("absolute", "A"), ("relative", "A")] {
            assert_eq!(ask(path, key, false), None, "{path}");
            assert_eq!(ask(path, key, true), Some(None), "{path}");
        }
        assert_eq!(ask("pipe", "A", true), None);
    }
}
