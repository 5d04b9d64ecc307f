//! The kernel's software watchdog, which resets the machine unless it is fed. A hardware watchdog is left to systemd.
//!
//! Tests must never reset their machine. If `XEBEC_WATCHDOG_STAND_IN` names a directory, a file in it takes the device's place, and gets the
//! same bytes.

use std::ffi::c_int;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use node_io::{program_path, same_file};
use rustix::ioctl::{Opcode, Updater, ioctl, opcode};
use self_fence::{Feeding, WATCHDOG_TIMEOUT};

const STAND_IN: &str = "XEBEC_WATCHDOG_STAND_IN";
const DEVICES: &str = "/sys/class/watchdog";
const IDENTITY: &str = "Software Watchdog";
const FEED: &[u8] = b".";
/// The byte after which closing the device stops the watchdog. Any other close feeds it once more.
const MAGIC_CLOSE: &[u8] = b"V";
/// `WDIOC_SETTIMEOUT` of `linux/watchdog.h`.
const SET_TIMEOUT: Opcode = opcode::read_write::<c_int>(b'W', 6);

/// Why this node cannot use softdog.
#[derive(Debug, thiserror::Error)]
pub enum Unusable {
    #[error("the agent runs in a container or namespace, and the kernel's watchdog would reset its host")]
    Contained,
    #[error("cannot load the kernel module softdog: {0}")]
    Module(String),
    #[error("the kernel does not list softdog in {DEVICES}")]
    Unlisted,
    #[error("softdog was loaded with other options than {}", options().join(" "))]
    Options,
}

impl Unusable {
    pub fn fix(&self) -> &'static str {
        match self {
            Self::Contained => "run the agent on the machine itself, or remove --self-fence",
            Self::Module(_) | Self::Unlisted => {
                "install kmod and a kernel with softdog and CONFIG_WATCHDOG_SYSFS, or remove --self-fence"
            }
            Self::Options => {
                "stop whatever uses softdog, such as systemd's RuntimeWatchdogSec, run `rmmod softdog`, and do not load it at boot"
            }
        }
    }
}

fn options() -> [String; 3] {
    [format!("soft_margin={}", WATCHDOG_TIMEOUT.as_secs()), "nowayout=0".into(), "soft_noboot=0".into()]
}

fn stand_in(agent_dir: &Path) -> Option<PathBuf> {
    let name = agent_dir.canonicalize().ok()?.to_string_lossy().replace('/', "_");
    Some(Path::new(&std::env::var_os(STAND_IN)?).join(name))
}

/// Returns whether this process sees the machine as its first process does.
fn owns_machine() -> bool {
    // The kernel gives its first PID namespace this number.
    let has_first_pids =
        std::fs::read_link("/proc/self/ns/pid").is_ok_and(|link| link == Path::new("pid:[4026531836]"));
    let shares = |part| same_file(&Path::new("/proc/self").join(part), &Path::new("/proc/1").join(part));
    has_first_pids && shares("root") && shares("ns/net")
}

fn attribute(device: &Path, name: &str) -> String {
    std::fs::read_to_string(device.join(name)).unwrap_or_default().trim().to_owned()
}

/// Returns softdog's directory in sysfs and its device, if it is loaded as self-fencing needs it.
fn find() -> Result<(PathBuf, PathBuf), Unusable> {
    let mut all = std::fs::read_dir(DEVICES).into_iter().flatten().flatten();
    let entry = all.find(|entry| attribute(&entry.path(), "identity") == IDENTITY).ok_or(Unusable::Unlisted)?;
    let has = |name, value: &str| attribute(&entry.path(), name) == value;
    if !has("timeout", &WATCHDOG_TIMEOUT.as_secs().to_string()) || !has("nowayout", "0") {
        return Err(Unusable::Options);
    }
    Ok((entry.path(), Path::new("/dev").join(entry.file_name())))
}

/// Loads softdog, which does not start it, and returns its device.
pub(super) async fn load(agent_dir: &Path) -> Result<PathBuf, Unusable> {
    let failed = |error: io::Error| Unusable::Module(error.to_string());
    if let Some(file) = stand_in(agent_dir) {
        return File::options().append(true).create(true).open(&file).map(|_| file).map_err(failed);
    }
    if !owns_machine() {
        return Err(Unusable::Contained);
    }
    if matches!(find(), Err(Unusable::Unlisted)) {
        succeeded(tokio::process::Command::from(modprobe()).output().await)?;
    }
    find().map(|(_, device)| device)
}

/// Stops the watchdog if an `xebec-fence` that was killed has left it running.
pub(super) fn stop(agent_dir: &Path) {
    let running = || find().ok().filter(|(sysfs, _)| owns_machine() && attribute(sysfs, "state") == "active");
    if let Some(path) = stand_in(agent_dir).or_else(|| Some(running()?.1)) {
        // It fails if somebody else holds the device.
        let _ = Device::new(path).apply(Feeding::Close);
    }
}

/// Returns why softdog cannot be loaded, without loading it.
pub fn check() -> Result<(), Unusable> {
    if std::env::var_os(STAND_IN).is_some() {
        return Ok(());
    }
    if !owns_machine() {
        return Err(Unusable::Contained);
    }
    match find() {
        Err(Unusable::Unlisted) => succeeded(modprobe().arg("--dry-run").output()),
        found => found.map(drop),
    }
}

fn modprobe() -> Command {
    let mut modprobe = Command::new("modprobe");
    modprobe.env("PATH", program_path()).arg("softdog").args(options());
    modprobe
}

fn succeeded(modprobe: io::Result<Output>) -> Result<(), Unusable> {
    match modprobe {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(Unusable::Module(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
        Err(error) => Err(Unusable::Module(error.to_string())),
    }
}

/// Sets the timeout of an open device. A stand-in has none.
fn set_timeout(device: &File) -> io::Result<()> {
    if !device.metadata()?.file_type().is_char_device() {
        return Ok(());
    }
    let mut seconds = c_int::try_from(WATCHDOG_TIMEOUT.as_secs()).expect("it is a few seconds");
    #[expect(unsafe_code, reason = "no crate wraps the calls of a watchdog")]
    // SAFETY: this request reads and writes one `int`, which outlives the call.
    let outcome = unsafe { ioctl(device, Updater::<SET_TIMEOUT, c_int>::new(&mut seconds)) };
    Ok(outcome?)
}

/// The watchdog's device.
pub(super) struct Device {
    path: PathBuf,
    file: Option<File>,
    /// Whether this process has stopped the watchdog. At first it may run, because its former holder was killed.
    is_stopped: bool,
}

impl Device {
    pub(super) fn new(path: PathBuf) -> Device {
        Device { path, file: None, is_stopped: false }
    }

    pub(super) fn is_open(&self) -> bool {
        self.file.is_some()
    }

    pub(super) fn apply(&mut self, feeding: Feeding) -> io::Result<()> {
        match feeding {
            Feeding::Feed if self.is_open() => self.write(FEED),
            Feeding::Feed => {
                self.write(FEED)?;
                // Another program may have changed the timeout while the device was closed.
                self.file.iter().try_for_each(set_timeout)
            }
            Feeding::Close if !self.is_stopped => {
                self.write(MAGIC_CLOSE)?;
                (self.file, self.is_stopped) = (None, true);
                Ok(())
            }
            Feeding::Close | Feeding::Starve => Ok(()),
        }
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            None => {
                let file = File::options().append(true).open(&self.path)?;
                // The device has one holder at a time, and with this so has its stand-in.
                file.try_lock()?;
                self.is_stopped = false;
                self.file.insert(file)
            }
        };
        file.write_all(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_is_set_whenever_the_device_is_opened_for_feeding() {
        assert_eq!(SET_TIMEOUT, 0xc004_5706);
        // This device takes every byte and refuses every request, so an error shows that one was made.
        let mut device = Device::new("/dev/null".into());
        for _ in 0..2 {
            assert_eq!(device.apply(Feeding::Feed).unwrap_err().raw_os_error(), Some(libc::ENOTTY));
            assert!(device.is_open(), "a close without the magic byte would leave the watchdog running");
            device.apply(Feeding::Feed).unwrap();
            device.apply(Feeding::Close).unwrap();
        }
    }
}
