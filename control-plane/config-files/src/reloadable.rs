//! A configuration that is reloaded when its file changes. An invalid or missing file leaves the configuration unchanged and fails a health
//! check.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use aws_lc_rs::digest::{SHA256, digest};
use health::Health;
use parking_lot::Mutex;

use crate::{ConfigError, fingerprint, read, read_directory};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const FIX: &str = "correct the file; its last valid content stays in effect, but a restart would fail";

/// The path and the text of each file of a configuration.
type Files = Vec<(PathBuf, String)>;

/// A function that parses a configuration from its files, given the configuration that it replaces.
type Parse<T> = dyn Fn(&Files, Option<&T>) -> Result<T, ConfigError> + Send + Sync;

/// The configuration in effect. All clones see a change.
pub struct Reloadable<T>(Arc<Shared<T>>);

struct Shared<T> {
    current: ArcSwap<T>,
    /// The configuration files from which the configuration in `current` was parsed.
    files: Mutex<Files>,
    source: Option<Source<T>>,
}

/// The path of a configuration file or directory, with the functions that read and parse it.
struct Source<T> {
    path: PathBuf,
    read: fn(&Path) -> Result<Files, ConfigError>,
    parse: Box<Parse<T>>,
}

impl<T: 'static> Reloadable<T> {
    /// Creates a constant configuration that has no file.
    pub fn fixed(value: T) -> Self {
        Self(Arc::new(Shared { current: ArcSwap::from_pointee(value), files: Mutex::default(), source: None }))
    }

    pub fn open(
        path: &Path,
        parse: impl Fn(&str, Option<&T>) -> Result<T, ConfigError> + Send + Sync + 'static,
    ) -> Result<Self, ConfigError> {
        Self::load(Source {
            path: path.to_owned(),
            read: |path| Ok(vec![(path.to_owned(), read(path)?)]),
            parse: Box::new(move |files, previous| {
                let (path, text) = &files[0];
                parse(text, previous).map_err(|error| error.in_file(path))
            }),
        })
    }

    /// Opens a configuration that consists of all YAML and JSON files of a directory. The errors of `parse` must name their file.
    pub fn open_directory(
        path: &Path,
        parse: impl Fn(&[(PathBuf, String)]) -> Result<T, ConfigError> + Send + Sync + 'static,
    ) -> Result<Self, ConfigError> {
        Self::load(Source {
            path: path.to_owned(),
            read: read_directory,
            parse: Box::new(move |files, _| parse(files)),
        })
    }

    fn load(source: Source<T>) -> Result<Self, ConfigError> {
        let files = (source.read)(&source.path)?;
        Ok(Self(Arc::new(Shared {
            current: ArcSwap::from_pointee((source.parse)(&files, None)?),
            files: Mutex::new(files),
            source: Some(source),
        })))
    }

    pub fn get(&self) -> Arc<T> {
        self.0.current.load_full()
    }

    pub fn has_file(&self) -> bool {
        self.0.source.is_some()
    }

    /// Returns the fingerprint of the file content that is in effect, or `None` if there is no file.
    pub fn fingerprint(&self) -> Option<String> {
        let files = self.0.files.lock();
        let texts = Vec::from_iter(files.iter().map(|(_, text)| text.as_str()));
        self.has_file().then(|| fingerprint(&texts.join("\n")))
    }

    /// Returns the hash of the loaded files, in the format that upstream's metrics use for a configuration directory. Returns an empty
    /// string if no file has any content.
    pub fn hash(&self) -> String {
        let files = self.0.files.lock();
        let texts = files.iter().filter(|(_, text)| !text.is_empty());
        let all = String::from_iter(texts.flat_map(|(_, text)| [text.as_str(), "\0"]));
        if all.is_empty() {
            return all;
        }
        format!("sha256:{}", hex::encode(digest(&SHA256, all.as_bytes())))
    }

    /// Reloads the configuration file whenever it changes, and reports errors to the health check `name`. Never returns.
    pub async fn watch(&self, health: &Health, name: &'static str) {
        self.watch_with(health, name, |_| {}).await;
    }

    /// Like [`Self::watch`], and calls `reloaded` with `true` for each change that takes effect, and with `false` for each new error.
    pub async fn watch_with(&self, health: &Health, name: &'static str, reloaded: impl Fn(bool)) {
        let Some(source) = &self.0.source else {
            return std::future::pending().await;
        };
        let check = health.check(name, FIX);
        let (mut seen, mut last_error) = (None, None);
        loop {
            health::tick(POLL_INTERVAL).await;
            let (read, path) = (source.read, source.path.clone());
            let Ok(files) = tokio::task::spawn_blocking(move || read(&path)).await else {
                continue;
            };
            // Half of a file that is being written can be valid, and allow more than the whole.
            let before = std::mem::replace(&mut seen, files.as_ref().ok().cloned());
            if before != seen {
                continue;
            }
            let outcome = files.and_then(|files| self.apply(source, files));
            let error = outcome.as_ref().err().map(ToString::to_string);
            if matches!(outcome, Ok(true)) || error.is_some() && error != last_error {
                reloaded(outcome.is_ok());
            }
            last_error = error;
            check.record(&outcome);
        }
    }

    /// Parses `files` and puts the result into effect, if they differ from the files in effect. Returns whether they differed.
    fn apply(&self, source: &Source<T>, files: Files) -> Result<bool, ConfigError> {
        let differs = *self.0.files.lock() != files;
        if differs {
            let value = (source.parse)(&files, Some(&self.get()))?;
            self.0.current.store(Arc::new(value));
            *self.0.files.lock() = files;
            tracing::info!(file = %source.path.display(), "reloaded configuration file");
        }
        Ok(differs)
    }
}

impl<T> Clone for Reloadable<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T: Default + 'static> Default for Reloadable<T> {
    fn default() -> Self {
        Self::fixed(T::default())
    }
}

impl<T> fmt::Debug for Reloadable<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.source.as_ref().map(|source| &source.path).fmt(f)
    }
}
