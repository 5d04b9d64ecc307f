//! The host's SELinux policy for containers.

use std::path::Path;

const CONFIGURATION: &str = "/etc/selinux/config";
const ENFORCE: &str = "/sys/fs/selinux/enforce";

/// Returns the host's SELinux contexts for containers, or `None` if the kernel has no SELinux or the container policy is not installed.
pub fn container_contexts() -> Option<String> {
    if !Path::new(ENFORCE).exists() {
        return None;
    }
    let configuration = std::fs::read_to_string(CONFIGURATION).ok()?;
    let mut lines = configuration.lines();
    let policy = lines.find_map(|line| line.strip_prefix("SELINUXTYPE="))?;
    let contexts = format!("/etc/selinux/{}/contexts/lxc_contexts", policy.trim());
    std::fs::read_to_string(contexts).ok()
}
