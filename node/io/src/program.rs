//! Finds the host's programs, and shortens what they print.

use std::path::PathBuf;

/// Where programs are looked for besides `PATH`, which is short under systemd and cron.
const PROGRAM_DIRS: [&str; 6] = [
    "/usr/local/sbin",
    "/usr/local/bin",
    "/usr/sbin",
    "/usr/bin",
    "/sbin",
    "/bin",
];

/// The path of an installed program.
pub fn find_program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain(PROGRAM_DIRS.iter().map(PathBuf::from))
        .map(|dir| dir.join(name))
        .find(|file| file.is_file())
}

/// The `PATH` that containerd gets: its shim and runc are in sbin directories, which a user's `PATH` may lack.
pub fn program_path() -> std::ffi::OsString {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).filter(|dir| !dir.as_os_str().is_empty());
    std::env::join_paths(dirs.chain(PROGRAM_DIRS.iter().map(PathBuf::from))).unwrap_or(path)
}

/// Cuts a text to a number of bytes, between two characters.
pub fn truncate(text: &mut String, max_bytes: usize) {
    let end = (0..=max_bytes)
        .rev()
        .find(|end| text.is_char_boundary(*end));
    if text.len() > max_bytes {
        text.truncate(end.unwrap_or(0));
    }
}
