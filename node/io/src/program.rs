//! Finds the host's programs, and truncates their output.

use std::path::PathBuf;

/// Where programs are looked for besides `PATH`, which is short under systemd and cron.
const PROGRAM_DIRS: [&str; 6] = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];

/// The directory of the programs in Xebec's node archive. They take precedence over the host's, whose `mount` and `losetup` may be those of
/// busybox.
const ARCHIVE_DIR: &str = "/opt/xebec/libexec";
/// The directory of those programs from the node archive that are used only if the host lacks them. The host's own programs are preferred,
/// because an older `nft` on the host may fail to read rules that a newer one has written.
const ARCHIVE_FALLBACK_DIR: &str = "/opt/xebec/libexec/fallback";

fn directories() -> Vec<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut all = vec![ARCHIVE_DIR.into()];
    all.extend(std::env::split_paths(&path).filter(|dir| !dir.as_os_str().is_empty()));
    all.extend(PROGRAM_DIRS.map(PathBuf::from));
    all.push(ARCHIVE_FALLBACK_DIR.into());
    all
}

/// The path of an installed program.
pub fn find_program(name: &str) -> Option<PathBuf> {
    directories().into_iter().map(|dir| dir.join(name)).find(|file| file.is_file())
}

/// Returns the `PATH` for containerd. It includes the sbin directories, which hold containerd's shim and runc and which a user's `PATH` may
/// lack.
pub fn program_path() -> std::ffi::OsString {
    std::env::join_paths(directories()).expect("no part of a PATH contains a colon")
}

/// Truncates text to at most `max_bytes`, at a character boundary.
pub fn truncate(text: &mut String, max_bytes: usize) {
    let end = (0..=max_bytes).rev().find(|end| text.is_char_boundary(*end));
    if text.len() > max_bytes {
        text.truncate(end.unwrap_or(0));
    }
}
