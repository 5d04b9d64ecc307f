//! config-files: reads the files that configure the API server, with strict decoding, errors that name the field, and reloading.
//!
//! It is generic, and does not depend on any particular kind of configuration.
//!
//! Upstream: `pkg/kubeapiserver/options`.

mod reloadable;

use std::fmt::Display;
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{SHA256, digest};
use file_util::text_file;
use serde::de::DeserializeOwned;
use serde_json::Value;

pub use reloadable::Reloadable;

/// The versions of AuthenticationConfiguration, AuthorizationConfiguration and AdmissionConfiguration.
pub const APISERVER_CONFIG: [&str; 4] = [
    "apiserver.config.k8s.io/v1",
    "apiserver.config.k8s.io/v1beta1",
    "apiserver.config.k8s.io/v1alpha1",
    "apiserver.k8s.io/v1alpha1",
];

/// Why a configuration cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("cannot read {}: {cause}", path.display())]
    Read {
        path: PathBuf,
        #[source]
        cause: std::io::Error,
    },
    #[error("this is not YAML: {0}")]
    Syntax(String),
    #[error("expected one YAML document, found {0}: remove the others")]
    Documents(usize),
    #[error("{field}: {reason}")]
    Field { field: String, reason: String },
    #[error("{}: {cause}", path.display())]
    File {
        path: PathBuf,
        #[source]
        cause: Box<Self>,
    },
    /// A field of the configuration names another file, and that file cannot be used.
    #[error("{field}: {cause}")]
    NamedFile {
        field: String,
        #[source]
        cause: Box<Self>,
    },
}

impl ConfigError {
    pub fn field(field: impl Display, reason: impl Display) -> Self {
        Self::Field { field: field.to_string(), reason: reason.to_string() }
    }

    /// Returns the error with `parent` prepended to its field path.
    pub fn below(self, parent: impl Display) -> Self {
        match self {
            Self::Field { field, reason } => Self::field(format!("{parent}.{field}"), reason),
            Self::NamedFile { field, cause } => Self::NamedFile { field: format!("{parent}.{field}"), cause },
            Self::Read { .. } | Self::File { .. } => {
                Self::NamedFile { field: parent.to_string(), cause: Box::new(self) }
            }
            other => Self::field(parent, other),
        }
    }

    pub fn in_file(self, path: &Path) -> Self {
        Self::File { path: path.to_owned(), cause: Box::new(self) }
    }
}

/// Returns an error about `field` with `reason`, unless `holds` is true.
pub fn require(holds: bool, field: &str, reason: impl Display) -> Result<(), ConfigError> {
    holds.then_some(()).ok_or_else(|| ConfigError::field(field, reason))
}

/// Converts each item of the list field `field` with `convert`. An error is reported with the path of the failed item, as `field[index]`.
pub fn each<T, U>(
    field: &str,
    items: impl IntoIterator<Item = T>,
    mut convert: impl FnMut(T) -> Result<U, ConfigError>,
) -> Result<Vec<U>, ConfigError> {
    let one = |(at, item)| convert(item).map_err(|error| error.below(format!("{field}[{at}]")));
    items.into_iter().enumerate().map(one).collect()
}

pub fn read(path: &Path) -> Result<String, ConfigError> {
    text_file::read(path).map_err(|cause| ConfigError::Read { path: path.to_owned(), cause })
}

/// Reads the YAML and JSON files of a directory in the order of their names, without those of its subdirectories.
fn read_directory(directory: &Path) -> Result<Vec<(PathBuf, String)>, ConfigError> {
    let unreadable = |cause| ConfigError::Read { path: directory.to_owned(), cause };
    let mut files = Vec::new();
    for entry in directory.read_dir().map_err(unreadable)? {
        let path = entry.map_err(unreadable)?.path();
        let name = path.to_string_lossy().to_lowercase();
        if [".yaml", ".yml", ".json"].iter().any(|end| name.ends_with(end)) && !path.is_dir() {
            let text = read(&path)?;
            files.push((path, text));
        }
    }
    files.sort();
    Ok(files)
}

/// Resolves a path that is named in `file`. A relative path starts at that file's directory.
pub fn beside(file: &Path, named: &Path) -> PathBuf {
    file.parent().unwrap_or(file).join(named)
}

/// Parses YAML or JSON. As in upstream, a field whose value is null counts as absent.
pub fn parse(text: &str) -> Result<Value, ConfigError> {
    let mut document = single_document(text)?;
    component_helpers::drop_null_members(&mut document);
    Ok(document)
}

/// Parses the single document of a file. Empty documents, such as one after a final `---`, are ignored.
pub fn single_document<T: DeserializeOwned + Default>(text: &str) -> Result<T, ConfigError> {
    let mut documents = split(text)?;
    match documents.len() {
        0 | 1 => Ok(documents.pop().unwrap_or_default()),
        count => Err(ConfigError::Documents(count)),
    }
}

/// Parses each document of a file like [`parse`], without the empty ones.
pub fn documents(text: &str) -> Result<Vec<Value>, ConfigError> {
    let mut documents: Vec<Value> = split(text)?;
    documents.retain(|document| !document.is_null());
    documents.iter_mut().for_each(component_helpers::drop_null_members);
    Ok(documents)
}

fn split<T: DeserializeOwned>(text: &str) -> Result<Vec<T>, ConfigError> {
    serde_saphyr::from_multiple(text).map_err(|error| {
        // The other lines quote the file, which may hold credentials.
        ConfigError::Syntax(error.to_string().lines().take(1).collect())
    })
}

pub fn decode<T: DeserializeOwned>(document: Value) -> Result<T, ConfigError> {
    serde_path_to_error::deserialize(document).map_err(|error| ConfigError::field(error.path(), error.inner()))
}

/// Checks that a document has this `kind` and one of these API `versions`, and decodes its remaining fields into `T`.
pub fn decode_kind<T: DeserializeOwned>(mut document: Value, kind: &str, versions: &[&str]) -> Result<T, ConfigError> {
    let mut take = |field: &str| document.as_object_mut().and_then(|fields| fields.remove(field)).unwrap_or_default();
    require(take("kind") == kind, "kind", format!("expected {kind}"))?;
    let version = take("apiVersion");
    let is_known = versions.iter().any(|known| version == *known);
    require(is_known, "apiVersion", format!("expected {}", versions[0]))?;
    decode(document)
}

/// Returns a short digest of a configuration's text, with which masters check that they have the same configuration. Blank lines and
/// comment lines are ignored.
pub fn fingerprint(text: &str) -> String {
    let lines = text.lines().map(str::trim_end);
    let lines: Vec<_> = lines.filter(|line| !line.is_empty() && !line.trim_start().starts_with('#')).collect();
    hex::encode(&digest(&SHA256, lines.join("\n").as_bytes()).as_ref()[..4])
}
