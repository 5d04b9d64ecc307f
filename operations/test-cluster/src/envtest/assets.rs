//! Creates the folder for `KUBEBUILDER_ASSETS`. It holds symlinks to the Xebec binary, named after the programs that envtest runs.

use std::fs;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use features::KubernetesVersion;
use file_util::atomic_file;

pub const ETCD: &str = "etcd";
pub const API_SERVER: &str = "kube-apiserver";
/// The name of a marker file in the assets folder. If it exists, the folder's API server runs garbage collection.
const GARBAGE_COLLECTION: &str = "garbage-collection";
/// The name of the file in the assets folder that holds the Kubernetes version. If the file is missing, the API server uses the newest
/// version.
const VERSION: &str = "kubernetes-version";
/// The controllers that run when garbage collection is enabled. The last three remove finalizers that admission adds, which would otherwise
/// block the deletion of namespaces and owned objects.
const COLLECTORS: &str = "garbage-collector-controller,namespace-controller,persistentvolumeclaim-protection-controller,\
                          persistentvolume-protection-controller,volumeattributesclass-protection-controller";

/// The options in which the API server of an envtest assets folder differs from the default.
#[derive(Clone, Copy, Hash)]
pub struct Variant {
    pub collects_garbage: bool,
    pub version: Option<KubernetesVersion>,
}

/// Creates or updates the envtest assets folder, which is safe while tests use it, and returns its absolute path.
pub fn create(folder: Option<&Path>, variant: Variant) -> Result<PathBuf> {
    let program = std::env::current_exe().context("cannot find this program")?;
    let folder = std::path::absolute(match folder {
        Some(folder) => folder.to_owned(),
        None => default_folder(&program, variant)?,
    })?;
    // Only the text of the cause is kept, or a denied permission would bring the advice to use sudo.
    fill(&folder, &program, variant)
        .map_err(|error| anyhow!("cannot use {}: {error:#}; --dir chooses another folder", folder.display()))?;
    Ok(folder)
}

/// Returns the list of controllers that the API server binary at `program` runs by default. The list is empty unless the marker file for
/// garbage collection is next to the binary.
pub fn controllers(program: &Path) -> &'static str {
    if program.with_file_name(GARBAGE_COLLECTION).exists() { COLLECTORS } else { "" }
}

/// Returns the default Kubernetes version of the envtest API server binary at `program`, as text.
pub fn version(program: &Path) -> String {
    let chosen = fs::read_to_string(program.with_file_name(VERSION));
    chosen.unwrap_or_else(|_| KubernetesVersion::NEWEST.into())
}

/// Returns the default folder for the envtest assets. Each program and variant has its own folder, so that test suites can run side by
/// side. Each Xebec version has its own too, because `go test` reuses cached results as long as the environment variable that names the
/// folder keeps its value.
fn default_folder(program: &Path, variant: Variant) -> Result<PathBuf> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let cache = variable("XDG_CACHE_HOME").or_else(|| Some(variable("HOME")?.join(".cache")));
    let identity = (program, masters::version::own().to_string(), variant);
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(identity);
    Ok(cache.context("HOME is not set: name a folder with --dir")?.join(format!("xebec/envtest/{hash:016x}")))
}

fn fill(folder: &Path, program: &Path, variant: Variant) -> Result<()> {
    fs::create_dir_all(folder)?;
    let links = [ETCD, API_SERVER].map(|name| folder.join(name));
    for path in &links {
        ensure!(path.is_symlink() || !path.exists(), "{} exists and is not a link", path.display());
    }
    links.iter().try_for_each(|path| link(program, path))?;
    // Few suites use it.
    let kubectl = folder.join("kubectl");
    if let Some(installed) = node::find_program("kubectl").filter(|_| !kubectl.exists()) {
        link(&std::path::absolute(installed)?, &kubectl)?;
    }
    match variant.version {
        Some(version) => {
            // Another suite may read it meanwhile.
            let draft = folder.join(format!("{VERSION}.{}", rand::random::<u32>()));
            fs::write(&draft, version.to_string())?;
            fs::rename(draft, folder.join(VERSION))?;
        }
        None => atomic_file::remove(&folder.join(VERSION))?,
    }
    if variant.collects_garbage {
        fs::write(folder.join(GARBAGE_COLLECTION), "")?
    } else {
        atomic_file::remove(&folder.join(GARBAGE_COLLECTION))?
    }
    Ok(())
}

fn link(target: &Path, path: &Path) -> std::io::Result<()> {
    let draft = path.with_extension(rand::random::<u32>().to_string());
    symlink(target, &draft)?;
    fs::rename(draft, path)
}
