//! The process `xebec-fence` itself. It must work while every disk is stalled, so once it has started its main thread touches only pipes,
//! the cgroup tree, `/proc` and the watchdog's device.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use futures::future::select_all;
use node_core::self_fence::Fenced;
use node_resources::cgroups::{Cgroups, Driver};
use self_fence::{Facts, Feeding};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::unix::pipe;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use super::softdog::Device;
use super::{NAME, Orders, PERIOD, RETRY, monotonic};

const OWN_BINARY: &str = "/proc/self/exe";
/// The most killed pods that wait to be recorded. Further ones are dropped.
const MAX_UNRECORDED: usize = 1024;
const HIGHEST_PRIORITY: i32 = -20;

struct Fence {
    cgroups: Cgroups,
    device: Device,
    contact: Duration,
    pods: Vec<Fenced>,
    /// The path of this process's binary at its start.
    binary: PathBuf,
    agent_has_ended: bool,
    is_terminated: bool,
    /// The pods that had to be killed in the last round, by UID.
    killed: Vec<String>,
    recorder: SyncSender<Fenced>,
}

/// Runs `xebec-fence`. It returns at SIGUSR1, or when its agent has ended and no pod is left.
///
/// # Errors
///
/// Fails if its memory cannot be locked, or its orders cannot be read.
pub fn run() -> io::Result<()> {
    // A priority is that of one thread.
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(guard())
}

async fn guard() -> io::Result<()> {
    let mut dismissed = signal(SignalKind::user_defined1())?;
    // Whatever ended this process by default would leave the watchdog running.
    let ending = [SignalKind::terminate(), SignalKind::hangup(), SignalKind::interrupt(), SignalKind::quit()];
    let mut ending = ending.into_iter().map(signal).collect::<io::Result<Vec<_>>>()?;
    let input = pipe::Receiver::from_owned_fd(io::stdin().as_fd().try_clone_to_owned()?)?;
    let mut lines = BufReader::new(input).lines();
    lock_memory()?;
    // The agent replaces a process that is too slow.
    let _ = rustix::process::setpriority_process(None, HIGHEST_PRIORITY);
    let Some(first) = lines.next_line().await? else {
        return Ok(());
    };
    let first: Orders = serde_json::from_str(&first)?;
    let (mut fence, mut orders) = (Fence::new(first.device.clone(), first.killed_list.clone())?, Some(first));
    loop {
        let is_asked = orders.is_some();
        if let Some(Orders { contact, pods, .. }) = orders.take() {
            fence.contact = contact;
            fence.pods = pods.unwrap_or(fence.pods);
        }
        let facts = fence.kill_overdue();
        let outcome = fence.device.apply(Feeding::decide(facts));
        if facts.agent_has_ended && !facts.has_pods && !fence.device.is_open() {
            return Ok(());
        }
        if is_asked {
            let _ = writeln!(io::stdout(), "{}", fence.problem(&outcome));
        }
        // Without an agent, a rollback must be noticed before its agent has started.
        let pause = if facts.agent_has_ended || facts.has_overdue_pod { RETRY } else { PERIOD };
        tokio::select! {
            line = lines.next_line(), if !fence.agent_has_ended => {
                // An agent that is killed may leave half a line.
                orders = line.ok().flatten().and_then(|line| serde_json::from_str(&line).ok());
                fence.agent_has_ended = orders.is_none();
            }
            _ = select_all(ending.iter_mut().map(|signal| Box::pin(signal.recv()))) => fence.is_terminated = true,
            _ = dismissed.recv() => return fence.device.apply(Feeding::Close),
            () = sleep(pause.min(fence.until_next_deadline())) => {}
        }
    }
}

impl Fence {
    fn new(device: PathBuf, killed_list: PathBuf) -> io::Result<Fence> {
        // The log may be a file on a stalled disk.
        let (recorder, killed) = sync_channel(MAX_UNRECORDED);
        std::thread::spawn(move || killed.iter().for_each(|pod| drop(record(&pod, &killed_list))));
        Ok(Fence {
            cgroups: Cgroups::detect(Driver::Cgroupfs),
            device: Device::new(device),
            contact: Duration::ZERO,
            pods: Vec::new(),
            binary: std::fs::read_link(OWN_BINARY)?,
            agent_has_ended: false,
            is_terminated: false,
            killed: Vec::new(),
            recorder,
        })
    }

    fn silence(&self) -> Duration {
        monotonic().saturating_sub(self.contact)
    }

    fn until_next_deadline(&self) -> Duration {
        let silence = self.silence();
        self.pods.iter().filter_map(|pod| pod.kill_after.checked_sub(silence)).min().unwrap_or(Duration::MAX)
    }

    fn kill_overdue(&mut self) -> Facts {
        let silence = self.silence();
        let overdue = self.pods.iter().filter(|pod| pod.kill_after <= silence);
        let running: Vec<&Fenced> = overdue.filter(|pod| self.cgroups.pod_runs(&pod.uid)).collect();
        for pod in &running {
            self.cgroups.kill_pod(&pod.uid);
            if !self.killed.contains(&pod.uid) {
                let _ = self.recorder.try_send((*pod).clone());
            }
        }
        self.killed = running.iter().map(|pod| pod.uid.clone()).collect();
        Facts {
            has_pods: self.pods.iter().any(|pod| !self.agent_has_ended || self.cgroups.pod_runs(&pod.uid)),
            has_overdue_pod: !running.is_empty(),
            agent_has_ended: self.agent_has_ended,
            binary_is_replaced: self.binary_is_replaced(),
            is_terminated: self.is_terminated,
        }
    }

    /// Asks the kernel for the name of the binary, because looking up its path may read the disk.
    fn binary_is_replaced(&self) -> bool {
        let is_intact = |now: PathBuf| now == self.binary && !now.to_string_lossy().ends_with(" (deleted)");
        !std::fs::read_link(OWN_BINARY).is_ok_and(is_intact)
    }

    fn problem(&self, outcome: &io::Result<()>) -> String {
        match outcome {
            Err(error) => format!("cannot use the watchdog: {error}"),
            Ok(()) if self.is_terminated => "was told to end".into(),
            Ok(()) => String::new(),
        }
    }
}

/// Adds a killed pod to the list for the next agent, which is in memory, and then logs it.
fn record(pod: &Fenced, list: &Path) -> io::Result<()> {
    let _ = list.parent().map(std::fs::create_dir_all);
    let _ = File::options()
        .create(true)
        .append(true)
        .open(list)
        .map(|mut file| file.write_all(format!("{}\n", pod.uid).as_bytes()));
    let cause = "because its node has not reached a master in time; the machine resets unless the pod ends";
    writeln!(io::stderr(), "{NAME}: killing the pod {}, {cause}", pod.name)
}

/// Keeps all of this process's code, and the memory that it uses, from being paged out.
fn lock_memory() -> io::Result<()> {
    // Without `MCL_ONFAULT`, the allocator's reserved address space would become resident.
    #[expect(unsafe_code, reason = "`nix` lacks the flag MCL_ONFAULT")]
    // SAFETY: the call takes no pointer, and changes no memory.
    let status = unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT) };
    if status != 0 {
        return Err(io::Error::last_os_error());
    }
    let mut memory = File::open("/proc/self/mem")?;
    for (start, end) in std::fs::read_to_string("/proc/self/maps")?.lines().filter_map(mapped_file) {
        memory.seek(SeekFrom::Start(start))?;
        io::copy(&mut (&memory).take(end - start), &mut io::sink())?;
    }
    Ok(())
}

/// Returns the addresses of a line of `/proc/self/maps`, if they map a file for reading.
fn mapped_file(line: &str) -> Option<(u64, u64)> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let (start, end) = fields.first()?.split_once('-')?;
    let is_file = fields.get(1)?.starts_with('r') && fields.get(5)?.starts_with('/');
    is_file.then(|| u64::from_str_radix(start, 16).ok().zip(u64::from_str_radix(end, 16).ok()))?
}
