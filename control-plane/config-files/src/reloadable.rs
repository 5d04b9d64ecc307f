//! A configuration that is reloaded when its file changes. An invalid or missing file leaves the configuration unchanged and fails a health
//! check.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use health::Health;
use parking_lot::Mutex;

use crate::{ConfigError, fingerprint, read};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const FIX: &str =
    "correct the file; its last valid content stays in effect, but a restart would fail";

/// A function that parses a configuration from the file's text, given the configuration that it replaces.
type Parse<T> = dyn Fn(&str, Option<&T>) -> Result<T, ConfigError> + Send + Sync;

/// The configuration in effect. All clones see a change.
pub struct Reloadable<T>(Arc<Shared<T>>);

struct Shared<T> {
    current: ArcSwap<T>,
    /// The file content from which `current` was parsed.
    text: Mutex<String>,
    file: Option<(PathBuf, Box<Parse<T>>)>,
}

impl<T: 'static> Reloadable<T> {
    /// Creates a constant configuration that has no file.
    pub fn fixed(value: T) -> Self {
        Self(Arc::new(Shared {
            current: ArcSwap::from_pointee(value),
            text: Mutex::default(),
            file: None,
        }))
    }

    pub fn open(
        path: &Path,
        parse: impl Fn(&str, Option<&T>) -> Result<T, ConfigError> + Send + Sync + 'static,
    ) -> Result<Self, ConfigError> {
        let text = read(path)?;
        let value = parse(&text, None).map_err(|error| error.in_file(path))?;
        Ok(Self(Arc::new(Shared {
            current: ArcSwap::from_pointee(value),
            text: Mutex::new(text),
            file: Some((path.to_owned(), Box::new(parse))),
        })))
    }

    pub fn get(&self) -> Arc<T> {
        self.0.current.load_full()
    }

    pub fn has_file(&self) -> bool {
        self.0.file.is_some()
    }

    /// Returns the fingerprint of the file content that is in effect, or `None` if there is no file.
    pub fn fingerprint(&self) -> Option<String> {
        self.has_file().then(|| fingerprint(&self.0.text.lock()))
    }

    /// Reloads the file when it changes, and reports to the check `name`. Never returns.
    pub async fn watch(&self, health: &Health, name: &'static str) {
        let Some((path, parse)) = &self.0.file else {
            return std::future::pending().await;
        };
        let check = health.check(name, FIX);
        let mut seen = None;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let file = path.clone();
            let Ok(text) = tokio::task::spawn_blocking(move || read(&file)).await else {
                continue;
            };
            // Half of a file that is being written can be valid, and allow more than the whole.
            let before = std::mem::replace(&mut seen, text.as_ref().ok().cloned());
            if before == seen {
                check.record(&text.and_then(|text| self.apply(path, parse, text)));
            }
        }
    }

    fn apply(&self, path: &Path, parse: &Parse<T>, text: String) -> Result<(), ConfigError> {
        if *self.0.text.lock() != text {
            let value = parse(&text, Some(&self.get())).map_err(|error| error.in_file(path))?;
            self.0.current.store(Arc::new(value));
            *self.0.text.lock() = text;
            tracing::info!(file = %path.display(), "reloaded configuration file");
        }
        Ok(())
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
        self.0.file.as_ref().map(|(path, _)| path).fmt(f)
    }
}
