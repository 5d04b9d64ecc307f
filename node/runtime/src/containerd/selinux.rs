//! Gives containerd's directories the SELinux types that the host's policy has for them below `/var/lib/containerd`. The policy knows no
//! other place, and containers cannot read layers of another type.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use node_core::config::RuntimeConfig;
use node_io::find_program;

use super::config::{CRI_PLUGIN, Paths};
use super::snapshotter;

const POLICY_ROOT: &str = "/var/lib/containerd";
const ATTRIBUTE: &str = "security.selinux";
/// Room for a context with many categories.
const CONTEXT_BYTES: usize = 4096;

/// Returns the context that the policy has for a path.
type Policy<'a> = &'a dyn Fn(&Path) -> io::Result<String>;

/// A directory of containerd whose type is not the policy's.
struct Mislabelled {
    path: PathBuf,
    wanted: String,
    /// Whether everything below it has the same type. Elsewhere, running containers have files of their own type.
    is_tree: bool,
}

fn is_used(runtime: &RuntimeConfig) -> bool {
    runtime.selinux != Some(false) && node_core::selinux::container_contexts().is_some()
}

/// Labels containerd's `root`. A failure is only logged, because a disk that cannot be labelled may be mounted with a context that works.
pub(super) fn label(root: &Path, snapshotter: &str, runtime: &RuntimeConfig) {
    if is_used(runtime)
        && let Err(error) = relabel(root, snapshotter, &policy_context)
    {
        tracing::warn!(%error, "failed to label containerd's directories for SELinux; `xebec check` has the fix");
    }
}

/// Returns what is wrong with the labels of containerd's directories below `agent_dir`, and how to fix it.
pub fn check_labels(agent_dir: &Path, runtime: &RuntimeConfig) -> Option<(String, String)> {
    let root = Paths::new(agent_dir).ok().filter(|_| is_used(runtime))?.root;
    match mislabelled(&root, &snapshotter::recorded(&root)?, &policy_context) {
        Ok(found) => found.first().map(|Mislabelled { path, wanted, .. }| {
            let real = root.canonicalize().unwrap_or_else(|_| root.clone());
            let fix = format!(
                "restart Xebec, which labels it, and run `semanage fcontext -a -e {POLICY_ROOT} {}` so that restorecon agrees; if the \
                 disk cannot be labelled, see docs/runtime.md",
                real.display()
            );
            (format!("{} does not have the type {wanted}, so containers may fail", path.display()), fix)
        }),
        Err(error) => Some((error.to_string(), "install SELinux's utilities, and check as root".to_owned())),
    }
}

/// Returns the directories that matter, relative to containerd's root, each with whether it is a tree of one type. Parents come first.
fn directories(snapshotter: &str) -> [(PathBuf, bool); 5] {
    let (layers, cri) = (snapshotter::directory(Path::new(""), snapshotter), PathBuf::from(CRI_PLUGIN));
    let (snapshots, sandboxes) = (layers.join("snapshots"), cri.join("sandboxes"));
    [(PathBuf::new(), false), (layers, false), (cri, false), (snapshots, true), (sandboxes, true)]
}

fn mislabelled(root: &Path, snapshotter: &str, policy: Policy<'_>) -> io::Result<Vec<Mislabelled>> {
    let mut found = Vec::new();
    for (relative, is_tree) in directories(snapshotter) {
        // The directory itself may be a link to another disk.
        let Ok(path) = root.join(&relative).canonicalize() else { continue };
        let context = policy(Path::new(POLICY_ROOT).join(relative).components().as_path())?;
        if let Some(wanted) = type_of(&context)
            && type_of(&file_context(&path)?) != Some(wanted)
        {
            found.push(Mislabelled { path, wanted: wanted.to_owned(), is_tree });
        }
    }
    Ok(found)
}

fn relabel(root: &Path, snapshotter: &str, policy: Policy<'_>) -> io::Result<()> {
    // Whether the policy labels them when containerd creates them depends on containerd's own label.
    std::fs::create_dir_all(root)?;
    for (relative, _) in directories(snapshotter) {
        DirBuilder::new().recursive(true).mode(0o700).create(root.join(relative))?;
    }
    for Mislabelled { path, wanted, is_tree } in mislabelled(root, snapshotter, policy)? {
        tracing::info!(path = %path.display(), label = %wanted, "labelling for SELinux");
        // chcon keeps each file's level, and follows no link. It labels a directory after its files, so an interrupted run is repeated.
        let flags = if is_tree { "-Rht" } else { "-ht" };
        output("chcon", &[flags, &wanted], &path)?;
    }
    Ok(())
}

/// Returns the type in a context, `USER:ROLE:TYPE:LEVEL`.
fn type_of(context: &str) -> Option<&str> {
    context.trim_end_matches(['\0', '\n']).split(':').nth(2)
}

fn file_context(path: &Path) -> io::Result<String> {
    let mut context = [0; CONTEXT_BYTES];
    let length = rustix::fs::getxattr(path, ATTRIBUTE, &mut context[..])?;
    Ok(String::from_utf8_lossy(&context[..length]).into_owned())
}

fn policy_context(path: &Path) -> io::Result<String> {
    output("matchpathcon", &["-n", "-m", "dir"], path)
}

fn output(program: &str, flags: &[&str], path: &Path) -> io::Result<String> {
    let file = find_program(program).ok_or_else(|| io::Error::other(format!("{program} is not installed")))?;
    let output = Command::new(file).args(flags).arg(path).output()?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("{program} failed: {}", errors.lines().next().unwrap_or_default())))
}

#[cfg(test)]
mod tests {
    use node_network::testbed::missing;
    use rustix::fs::{XattrFlags, setxattr};

    use super::*;

    /// Each path with its type and level before and after the labelling. The kernel stores labels even if it has no SELinux.
    #[rustfmt::skip]
    const FILES: [(&str, &str, &str); 11] = [
        ("root", "default_t:s0", "container_var_lib_t:s0"),
        ("root/io.containerd.grpc.v1.cri", "default_t:s0", "container_var_lib_t:s0"),
        ("root/io.containerd.grpc.v1.cri/containers", "container_file_t:s0:c1,c2", "container_file_t:s0:c1,c2"),
        ("root/io.containerd.grpc.v1.cri/sandboxes", "container_ro_file_t:s0", "container_ro_file_t:s0"),
        ("root/io.containerd.grpc.v1.cri/sandboxes/a", "container_file_t:s0:c1,c2", "container_file_t:s0:c1,c2"),
        ("disk", "unlabeled_t:s0", "container_var_lib_t:s0"),
        ("disk/snapshots", "unlabeled_t:s0", "container_file_t:s0"),
        ("disk/snapshots/1", "unlabeled_t:s0", "container_file_t:s0"),
        ("disk/snapshots/1/fs", "unlabeled_t:s0", "container_file_t:s0"),
        ("disk/snapshots/2", "default_t:s0:c1,c2", "container_file_t:s0:c1,c2"),
        ("etc", "etc_t:s0", "etc_t:s0"),
    ];

    #[test]
    fn wrong_directories_get_the_policys_types_and_files_of_running_containers_keep_their_labels() {
        if let Some(reason) = missing(&["chcon"]) {
            testbed_core::skip::because(reason);
            return;
        }
        let scratch = tempfile::tempdir().unwrap();
        let at = |name: &str| scratch.path().join(name);
        let context = |label: &str| format!("system_u:object_r:{label}");
        for (name, before, _) in FILES {
            std::fs::create_dir(at(name)).unwrap();
            setxattr(at(name), ATTRIBUTE, context(before).as_bytes(), XattrFlags::empty()).unwrap();
        }
        std::os::unix::fs::symlink(at("disk"), snapshotter::directory(&at("root"), "overlayfs")).unwrap();
        let link = at("disk/snapshots/1/fs/etc");
        std::os::unix::fs::symlink(at("etc"), &link).unwrap();
        rustix::fs::lsetxattr(link, ATTRIBUTE, context("default_t:s0").as_bytes(), XattrFlags::empty()).unwrap();
        let policy = |path: &Path| {
            Ok(context(match path.file_name().unwrap().to_str().unwrap() {
                "snapshots" => "container_file_t:s0",
                "sandboxes" => "container_ro_file_t:s0",
                _ => "container_var_lib_t:s0",
            }))
        };
        assert_eq!(mislabelled(&at("root"), "overlayfs", &policy).unwrap().len(), 4);
        relabel(&at("root"), "overlayfs", &policy).unwrap();
        for (name, _, after) in FILES {
            assert_eq!(file_context(&at(name)).unwrap().trim_end_matches('\0'), context(after), "{name}");
        }
        assert!(mislabelled(&at("root"), "overlayfs", &policy).unwrap().is_empty());
    }
}
