//! Reads a KubeletConfiguration file and its drop-in files, and merges them. Maps are merged key by key, and any other value replaces the
//! earlier one.
//!
//! Upstream: `mergeKubeletConfigurations` in `cmd/kubelet/app/server.go`.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use file_util::text_file;
use serde_json::{Map, Value};

use super::yaml::scalars_as_text;
use super::{Effect, Given, Notice, Row, Syntax, unknown};

pub const DEFAULT_FOLDER: &str = "/etc/xebec/kubelet.conf.d";
const KIND: &str = "KubeletConfiguration";
const API_VERSION: &str = "kubelet.config.k8s.io/v1beta1";
/// The KubeletConfiguration fields in which 0 means the default value. kubeadm writes 0 into them.
const ZERO_IS_DEFAULT: [&str; 5] =
    ["cpuManagerReconcilePeriod", "evictionPressureTransitionPeriod", "imageMinimumGCAge", "maxPods", "port"];

/// A KubeletConfiguration field's value, merged from the files read so far, and the last file that set it.
struct Field {
    row: &'static Row,
    value: Value,
    file: PathBuf,
}

/// Reads the kubelet settings from the KubeletConfiguration `file` and from the drop-in files in `folder`. A missing path is an error,
/// unless it is the default drop-in folder.
pub(super) fn read(file: Option<&Path>, folder: Option<&Path>, notices: &mut Vec<Notice>) -> Result<Vec<Given>> {
    let mut files: Vec<PathBuf> = file.into_iter().map(Path::to_owned).collect();
    let default = Some(Path::new(DEFAULT_FOLDER)).filter(|folder| folder.exists());
    if let Some(folder) = folder.or(default) {
        add_drop_ins(folder, &mut files, notices)
            .with_context(|| format!("cannot read the directory {}", folder.display()))?;
    }
    let mut ignored = Vec::new();
    let given = read_all(&files, &mut ignored)?;
    notices.extend(ignored.into_iter().map(Notice::Warning));
    Ok(given)
}

/// Reads and merges the KubeletConfiguration files, and returns the settings that they give. As in the kubelet, an unknown field is
/// skipped. A message about each skipped field is added to `ignored`.
pub(super) fn read_all(files: &[PathBuf], ignored: &mut Vec<String>) -> Result<Vec<Given>> {
    let mut fields = Vec::new();
    for file in files {
        let text = text_file::read(file)
            .with_context(|| format!("cannot read the KubeletConfiguration {}", file.display()))?;
        let document = document(&text).with_context(|| format!("in {}", file.display()))?;
        merge(&mut fields, "", document, file, ignored)?;
    }
    fields.iter().filter_map(|f| f.given().transpose()).collect()
}

pub(super) fn add_drop_ins(folder: &Path, files: &mut Vec<PathBuf>, notices: &mut Vec<Notice>) -> std::io::Result<()> {
    let mut entries = std::fs::read_dir(folder)?.collect::<Result<Vec<_>, _>>()?;
    entries.retain(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
    entries.sort_by_key(std::fs::DirEntry::file_name);
    for entry in entries {
        let path = entry.path();
        if entry.file_type()?.is_dir() {
            add_drop_ins(&path, files, notices)?;
        } else if path.extension().is_some_and(|ending| ending == "conf") {
            files.push(path);
        } else {
            let why = "its name does not end in .conf";
            let line = format!("{} is not read: {why}", path.display());
            notices.push(Notice::Warning(line));
        }
    }
    Ok(())
}

/// Returns the fields of the KubeletConfiguration in `text`. It may be one of several documents, as for `kubeadm init`, or have been saved
/// from `/configz`.
fn document(text: &str) -> Result<Map<String, Value>> {
    let (mut found, mut others) = (Vec::new(), Vec::new());
    for part in documents(text) {
        let mut value = scalars_as_text(&part)?;
        if let Some(inner) = value.get_mut("kubeletconfig") {
            value = inner.take();
        }
        let mut fields = match value {
            Value::Null => continue,
            Value::Object(fields) => fields,
            _ => bail!("expected `field: value` lines"),
        };
        match fields.shift_remove("kind") {
            Some(kind) if kind != KIND => others.push(kind),
            _ => found.push(fields),
        }
    }
    ensure!(found.len() <= 1, "there is more than one {KIND}");
    if let (None, Some(kind)) = (found.first(), others.first()) {
        bail!("kind is {kind}, expected {KIND}");
    }
    let mut fields = found.pop().unwrap_or_default();
    if let Some(version) = fields.shift_remove("apiVersion") {
        let is_known = version == API_VERSION;
        ensure!(is_known, "apiVersion is {version}, expected {API_VERSION}");
    }
    Ok(fields)
}

/// Splits YAML text into its documents. Each is preceded by empty lines in place of the earlier documents, so that errors give the file's
/// line numbers.
fn documents(text: &str) -> Vec<String> {
    let mut all = vec![String::new()];
    for (number, line) in text.lines().enumerate() {
        let rest = line.strip_prefix("---").map(str::trim);
        if rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('#')) {
            all.push("\n".repeat(number + 1));
        } else if let Some(last) = all.last_mut().filter(|_| !line.starts_with("%YAML")) {
            last.extend([line, "\n"]);
        }
    }
    all
}

fn merge(
    fields: &mut Vec<Field>,
    parent: &str,
    entries: Map<String, Value>,
    file: &Path,
    ignored: &mut Vec<String>,
) -> Result<()> {
    for (key, mut value) in entries {
        let name = format!("{parent}{key}");
        let source = || format!("{name} in {}", file.display());
        let Some(row) = Row::all().find(|row| !name.is_empty() && row.field == name) else {
            let parent = format!("{name}.");
            if !Row::all().any(|row| row.field.starts_with(&parent)) {
                let names = Row::all().flat_map(|row| {
                    let group = row.field.split('.').next().unwrap_or_default();
                    [row.field, group]
                });
                let why = unknown("field", &name, names);
                ignored.push(format!("{} has no effect: {why}", source()));
                continue;
            }
            match value {
                Value::Object(entries) => merge(fields, &parent, entries, file, ignored)?,
                Value::Null => {}
                _ => bail!("{}: expected `field: value` lines", source()),
            }
            continue;
        };
        if let Some(place) = fields.iter().position(|field| field.row.field == name)
            && let (Value::Object(mut all), Value::Object(later)) = (fields.remove(place).value, &mut value)
        {
            all.append(later);
            *later = all;
        }
        let file = file.to_owned();
        fields.push(Field { row, value, file });
    }
    Ok(())
}

impl Field {
    /// Converts a field that was read from a KubeletConfiguration file to a user-specified setting. Returns `None` if the field's value
    /// only stands for the default, as null does.
    fn given(&self) -> Result<Option<Given>> {
        let Self { row, value, file } = self;
        let source = format!("{} in {}", row.field, file.display());
        let mut text = row.syntax.text(value).with_context(|| source.clone())?;
        let is_set = matches!(row.effect, Effect::Sets(..));
        let is_zero = ["0", "0s"].contains(&text.as_str())
            && (ZERO_IS_DEFAULT.contains(&row.field) || matches!(row.effect, Effect::Needless(_)));
        // No thresholds are not the default ones, and no resolvers are not the host's.
        let may_be_empty = is_set && (!value.is_string() || row.field == "resolvConf");
        if is_zero || value.is_null() || (text.is_empty() && !may_be_empty) {
            return Ok(None);
        }
        if let (Syntax::Path, Some(folder), false) = (row.syntax, file.parent(), text.is_empty()) {
            text = folder.join(text).display().to_string();
        }
        Ok(Some(Given { row, text, source }))
    }
}
