//! Imports the pause image and the image archives that containerd does not have yet, one at a time.
//!
//! This module does not decide when to import; its caller does.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Cursor, Read};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use health::Backoff;
use tokio::time::Instant;

use super::layers::Layers;
use super::record::{Record, Stamp};
use super::{ImageError, ImagesConfig, archive, decompress, label, pause};
use crate::containerd::{Api, ContainerdError, PAUSE_IMAGE, ctr, ctr_with_input};

/// File name endings of archives that are imported.
const EXTENSIONS: [&str; 8] = [".tar", ".tar.gz", ".tgz", ".tar.zst", ".tzst", ".tar.lz4", ".tar.bz2", ".tbz"];
/// How long an image archive must stay unchanged before it is assumed to be completely written.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// How long a file without an archive's extension is assumed to be a download in progress, which is renamed when it is complete.
const DOWNLOAD_TIME: Duration = Duration::from_secs(10);
/// The size of the buffer through which an image archive is imported. It equals the capacity of a pipe.
const BUFFER_BYTES: usize = 64 << 10;
const FIRST_RETRY: Duration = Duration::from_secs(4);
/// The maximum backoff after an import failed because of the node, such as a full disk.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(16);
/// The maximum backoff after an image import failed for a cause that is not a problem of the node, such as a damaged archive. It is long
/// because a damaged archive may be large, which makes each retry expensive.
const MAX_DAMAGED_RETRY_DELAY: Duration = Duration::from_secs(600);
/// The prefix of the references that containerd gives the blobs of an import while they are written.
const IMPORT_INGESTS: &str = "tar-";

/// The record of an archive whose last import failed.
struct Failure {
    stamp: Stamp,
    backoffs: Backoffs,
    retry_at: Instant,
    error: ImageError,
}

#[derive(Debug, PartialEq, Eq)]
struct ImportedImage {
    name: String,
    digest: String,
}

pub(super) struct Importer {
    config: ImagesConfig,
    api: Api,
    record: Record,
    /// The failed imports, keyed by the archive's name.
    failures: HashMap<String, Failure>,
    /// Whether some image that was imported into the runtime may not have been given its additional name of the form `NAME@DIGEST` yet.
    needs_digest_names: bool,
}

pub(super) fn is_archive(name: &str) -> bool {
    !name.starts_with('.') && EXTENSIONS.iter().any(|ending| name.ends_with(ending))
}

impl Importer {
    pub(super) fn new(config: &ImagesConfig, api: Api) -> Importer {
        Importer {
            record: Record::load(&config.record()),
            config: config.clone(),
            api,
            failures: HashMap::new(),
            needs_digest_names: true,
        }
    }

    /// The names of the images that containerd has.
    pub(super) async fn present(&self) -> Result<Vec<String>, ImageError> {
        let images = self.api.images().await?;
        Ok(images.into_iter().map(|image| image.name).collect())
    }

    pub(super) async fn import_pause(&self) -> Result<(), ImageError> {
        let arch = std::env::consts::ARCH;
        let program = pause::program_for(arch).ok_or_else(|| ImageError::Architecture(arch.to_owned()))?;
        let bytes = archive::pause_archive(PAUSE_IMAGE, &program)
            .map_err(|source| ImageError::file("cannot build", Path::new(PAUSE_IMAGE), source))?;
        self.import(PAUSE_IMAGE, Cursor::new(bytes)).await.map(drop)
    }

    /// Imports the archives that are new or have changed, or whose images are not all `present`. An archive that fails does not block the
    /// others. `is_complete` returns whether an archive has been written completely.
    pub(super) async fn import_archives(
        &mut self,
        present: &[String],
        is_complete: impl Fn(&str) -> bool,
        layers: &mut Layers,
    ) {
        let dir = self.config.archives();
        let names = archive_names(&dir);
        self.record.retain(&names);
        self.failures.retain(|name, _| names.contains(name));
        for name in names {
            let path = dir.join(&name);
            // An archive may vanish between listing and looking.
            let Ok(stamp) = Stamp::of(&path) else {
                continue;
            };
            let failure = self.failures.get(&name).filter(|f| f.stamp == stamp);
            if self.record.holds(&name, stamp, present)
                || failure.is_some_and(|f| f.retry_at > Instant::now())
                || (stamp.is_younger_than(SETTLE_TIME) && !is_complete(&name))
            {
                continue;
            }
            let mut backoffs = failure.map_or_else(Backoffs::default, |f| f.backoffs);
            match self.import_file(&name, &path).await {
                Ok(images) => {
                    layers.sync().await;
                    self.failures.remove(&name);
                    self.needs_digest_names = true;
                    self.record.insert(&name, stamp, images.clone());
                    if let Err(error) = self.record.save(&self.config.record()) {
                        tracing::warn!(%error, "the archive will be imported again at the next start");
                    }
                    tracing::info!(archive = %path.display(), ?images, "imported");
                }
                Err(error) => {
                    let delay = backoffs.next_delay(&error.to_string());
                    tracing::warn!(archive = %path.display(), %error, retry_in = ?delay, "failed to import an image archive");
                    let retry_at = Instant::now() + delay;
                    let failure = Failure { stamp, backoffs, retry_at, error };
                    self.failures.insert(name, failure);
                }
            }
        }
        if std::mem::take(&mut self.needs_digest_names)
            && let Err(error) = self.add_digest_names().await
        {
            tracing::warn!(%error, "failed to name imported images by their digests");
        }
    }

    /// Adds the name `NAME@DIGEST` to imported images. The runtime finds `NAME:TAG@DIGEST` only under that name, which a pull adds and an
    /// import does not.
    async fn add_digest_names(&self) -> Result<(), ImageError> {
        let images = self.api.images().await?;
        let imported: HashSet<&String> = self.record.images().flat_map(|(_, names)| names).collect();
        for image in images.iter().filter(|image| imported.contains(&image.name)) {
            let name = image.target.as_ref().and_then(|target| by_digest(&image.name, &target.digest));
            if let Some(name) = name.filter(|name| images.iter().all(|other| other.name != *name)) {
                let tagged = self.run_ctr("tag", &["--force", &image.name, &name], Stdio::null()).await;
                tagged.map_err(|source| ImageError::Import { what: name, source })?;
            }
        }
        Ok(())
    }

    /// Returns one message for each file in the image archive folder that was not imported. The message gives the reason.
    pub(super) fn problems(&self) -> Vec<String> {
        let entries = std::fs::read_dir(self.config.archives()).into_iter().flatten().flatten();
        let problem = |entry: std::fs::DirEntry| {
            let (name, path) = (entry.file_name().to_string_lossy().into_owned(), entry.path());
            match Stamp::of(&path) {
                _ if name.starts_with('.') || path.is_dir() => None,
                Err(error) => path.is_symlink().then(|| error.to_string()),
                Ok(_) if is_archive(&name) => Some(self.failures.get(&name)?.error.to_string()),
                Ok(stamp) if stamp.is_younger_than(DOWNLOAD_TIME) => None,
                Ok(_) => {
                    Some(format!("{name} is not imported, since its name ends in none of {}", EXTENSIONS.join(", ")))
                }
            }
        };
        let mut problems: Vec<String> = entries.filter_map(problem).collect();
        problems.sort();
        problems
    }

    async fn import_file(&self, name: &str, path: &Path) -> Result<Vec<String>, ImageError> {
        let file = File::open(path).map_err(|error| ImageError::file("cannot read", path, error))?;
        let images = self.import(name, file).await?;
        if images.is_empty() {
            return Err(ImageError::NoImages(name.into()));
        }
        for ImportedImage { name, digest } in &images {
            let label = format!("{}={digest}", label::IMPORTED);
            let labelled = ctr(&self.config.containerd, &["images", "label", name, &label]).await;
            labelled.map_err(|source| ImageError::Import { what: name.clone(), source })?;
        }
        Ok(images.into_iter().map(|image| image.name).collect())
    }

    /// Imports an archive and returns its images. It is decompressed into a pipe, which takes no space on the disk.
    async fn import(&self, what: &str, archive: impl Read + Send + 'static) -> Result<Vec<ImportedImage>, ImageError> {
        let unreadable = |error| ImageError::file("cannot read", Path::new(what), error);
        let (reader, writer) = io::pipe().map_err(unreadable)?;
        let writing = tokio::task::spawn_blocking(move || {
            let archive = BufReader::with_capacity(BUFFER_BYTES, archive);
            decompress::copy(archive, &mut BufWriter::with_capacity(BUFFER_BYTES, writer))
        });
        let arguments = ["--snapshotter", &self.config.snapshotter, "-"];
        let output = self.run_ctr("import", &arguments, reader.into()).await;
        if output.is_err() {
            // The next attempt would go on from blobs that this one, or one that was cut off, left incomplete.
            let _ = self.api.abort_ingests(IMPORT_INGESTS).await;
        }
        match writing.await.unwrap_or_else(|error| Err(error.into())) {
            // When ctr exits early, its own error says more than a broken pipe.
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
                return Err(unreadable(error));
            }
            _ => {}
        }
        let what = what.to_owned();
        let output = output.map_err(|source| ImageError::Import { what, source })?;
        Ok(parse_import(&output))
    }

    async fn run_ctr(&self, command: &str, rest: &[&str], stdin: Stdio) -> Result<String, ContainerdError> {
        let socket = &self.config.containerd;
        let mut arguments = vec!["images", command];
        // Without it ctr 2 prints shortened names; ctr 1.6 does not have the flag.
        let help = ctr(socket, &["images", command, "--help"]).await?;
        if help.contains("--local") {
            arguments.push("--local");
        }
        arguments.extend(rest);
        ctr_with_input(socket, &arguments, stdin).await
    }
}

/// Returns the image reference `REPOSITORY@DIGEST` for the tagged image `name`. Returns `None` if `name` already has a digest, or has no
/// tag.
fn by_digest(name: &str, digest: &str) -> Option<String> {
    let (repository, tag) = name.rsplit_once(':')?;
    (!name.contains('@') && !tag.contains('/')).then(|| format!("{repository}@{digest}"))
}

/// The two retry backoffs for importing one image archive. One is for failures that the node causes, such as a full disk, and the other is
/// for failures that suggest a damaged archive.
#[derive(Clone, Copy)]
struct Backoffs {
    node: Backoff,
    damage: Backoff,
}

impl Default for Backoffs {
    fn default() -> Self {
        Self {
            node: Backoff::new(FIRST_RETRY, MAX_RETRY_DELAY),
            damage: Backoff::new(FIRST_RETRY, MAX_DAMAGED_RETRY_DELAY),
        }
    }
}

impl Backoffs {
    fn next_delay(&mut self, error: &str) -> Duration {
        let error = error.to_lowercase();
        let of_the_node = ["no space left", "unavailable", "dial", "cannot run"];
        if of_the_node.iter().any(|cause| error.contains(cause)) {
            self.node.next_delay()
        } else {
            self.damage.next_delay()
        }
    }
}

fn archive_names(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries
        .filter(|entry| entry.path().is_file())
        .filter_map(|entry| entry.file_name().into_string().ok())
        .filter(|name| is_archive(name))
        .collect();
    names.sort();
    names
}

/// The images in what `ctr images import` prints: `unpacking NAME (DIGEST)...done`.
fn parse_import(output: &str) -> Vec<ImportedImage> {
    let images = output.lines().filter_map(|line| {
        let (name, rest) = line.strip_prefix("unpacking ")?.split_once(" (")?;
        let (digest, _) = rest.split_once(')')?;
        Some(ImportedImage { name: name.into(), digest: digest.into() })
    });
    let mut images: Vec<ImportedImage> = images.collect();
    images.dedup();
    images
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn imported_images_are_parsed_from_the_output_of_ctr() {
        let output = "unpacking docker.io/library/a-b:1 (sha256:0123)...done\nunpacking docker.io/library/a:2 (sha256:4)...done\n";
        let found = parse_import(output).into_iter().map(|image| format!("{} {}", image.name, image.digest));
        assert_eq!(Vec::from_iter(found), ["docker.io/library/a-b:1 sha256:0123", "docker.io/library/a:2 sha256:4"]);
    }

    #[test]
    fn image_name_by_digest_has_the_digest_in_place_of_the_tag() {
        for (name, expected) in [
            ("r/a:1", Some("r/a@sha256:0")),
            ("r:5000/a:1", Some("r:5000/a@sha256:0")),
            ("r:5000/a", None),
            ("r/a@sha256:0", None),
        ] {
            assert_eq!(by_digest(name, "sha256:0").as_deref(), expected, "{name}");
        }
    }

    #[test]
    fn failed_image_import_gets_a_long_retry_backoff_only_if_the_archive_is_damaged() {
        let mut backoffs = Backoffs::default();
        for (error, expected) in [
            ("unexpected EOF", [4, 8, 16, 32]),
            ("write /data: no space left on device", [4, 8, 16, 16]),
            ("unrecognized image format", [64, 128, 256, 512]),
            ("failed to dial containerd.sock", [16; 4]),
            ("unexpected EOF", [600; 4]),
        ] {
            let delays = [(); 4].map(|()| backoffs.next_delay(error).as_secs());
            assert_eq!(delays, expected, "{error}");
        }
    }

    #[test]
    fn only_files_with_archive_extensions_are_imported_as_images() {
        let taken = |name| is_archive(name);
        assert!(taken("a.tar") && taken("a.tar.gz") && taken("a.tgz"));
        assert!(!taken(".a.tar") && !taken("a.tar.part") && !taken("README"));
    }
}
