//! The paths of the files that tests need: those of the repository clone, of the build, and of the test setup.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::command::output;
use crate::sandbox::ensure_host_is_safe;

/// Returns the root of the repository clone in which cargo runs this program, or else of the one in which it was built. Clones may share a
/// target directory.
pub fn repository() -> PathBuf {
    let manifest = std::env::var_os("CARGO_MANIFEST_DIR");
    let manifest = PathBuf::from(manifest.unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into()));
    let mut folders = manifest.ancestors();
    let root = folders.find(|folder| folder.join("Cargo.lock").is_file());
    root.unwrap_or(&manifest).to_owned()
}

/// Returns the path of the file `name` in the repository's `scripts/` directory.
pub fn script(name: &str) -> PathBuf {
    repository().join("scripts").join(name)
}

/// Returns the path of the build artifact `name` in the same Cargo profile directory as this program or test, such as `target/debug`. The
/// file may be missing.
pub fn beside(name: &str) -> Result<PathBuf> {
    let own = std::env::current_exe()?;
    let mut folders = own.ancestors().skip(1);
    // A test is in target/PROFILE/deps.
    let folder = folders.find(|folder| !folder.ends_with("deps"));
    Ok(folder.context("a program is in a folder")?.join(name))
}

/// Returns the path of the build artifact `name`, from the same Cargo profile as this program or test. Unlike [`beside`], it fails if the
/// file is missing.
pub fn built(name: &str) -> Result<PathBuf> {
    let file = beside(name)?;
    ensure!(file.is_file(), "{} is not built: cargo build --workspace --lib --bins", file.display());
    Ok(file)
}

/// Returns the path of the `xebec` binary that was built with this test. Fails if the test runs as root outside a sandbox.
pub fn binary() -> Result<PathBuf> {
    ensure_host_is_safe()?;
    built("xebec")
}

/// Returns the path of the archive with the example application's container images. The archive is built once per Cargo target directory.
pub fn example_images() -> Result<PathBuf> {
    let binary = binary()?;
    let archive = binary.ancestors().nth(2).context("target/PROFILE/xebec")?.join("xebec-example.tar");
    if !archive.is_file() {
        output(Command::new(script("build-example-image.sh")).arg(&archive))?;
    }
    Ok(archive)
}

/// Copies the example application's container images to the folder from which the agent with this data directory imports images.
pub fn provide_images(data_dir: &Path) -> Result<()> {
    let images = data_dir.join("agent/images");
    std::fs::create_dir_all(&images)?;
    std::fs::copy(example_images()?, images.join("example.tar"))?;
    Ok(())
}

/// Returns the folder in which the test setup has installed its conda-forge programs, such as `bin/helm`, `bin/prometheus` and
/// `bin/postgres`. Returns `None` if it could not install them.
pub fn from_conda() -> Option<PathBuf> {
    let folder = cache()?.join("conda");
    folder.join("bin/helm").is_file().then_some(folder)
}

/// The folder with Debian's containerd 1.7, for [`crate::Cluster::with_node_and_programs`].
pub fn containerd_1_7() -> Result<PathBuf> {
    let folder = cache().map(|cache| cache.join("containerd-1.7/bin"));
    let folder = folder.filter(|folder| folder.join("containerd").is_file());
    folder.context("no containerd 1.7: run scripts/setup-tests.sh")
}

/// Returns the directory in which the test setup keeps the tools that it has installed.
pub fn cache() -> Option<PathBuf> {
    let cache = std::env::var_os("XDG_CACHE_HOME")
        .map(PathBuf::from)
        .or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".cache")));
    Some(cache?.join("xebec"))
}

/// Returns the directory from which Python imports one of the installed clients: `etcd3`, `patroni` or `kopf`.
pub fn python_clients(name: &str) -> Result<PathBuf> {
    let cache = cache().context("neither XDG_CACHE_HOME nor HOME is set")?;
    let path = cache.join("python").join(name);
    ensure!(path.join(".installed").is_file(), "{} is missing: run scripts/setup-slow-tests.sh", path.display());
    Ok(path)
}

/// Returns a command that runs the Python `script`, whose path is relative to the repository's root. The script can import `testbed`, and
/// the [`python_clients`] that `clients` names.
pub fn python(script: &str, clients: Option<&str>) -> Result<Command> {
    let mut folders = vec![repository().join("tests/testbed")];
    folders.extend(clients.map(python_clients).transpose()?);
    let mut python = Command::new("python3");
    python
        .arg(repository().join(script))
        .env("PYTHONPATH", std::env::join_paths(folders)?)
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .env("TESTBED", built("testbed")?);
    Ok(python)
}
