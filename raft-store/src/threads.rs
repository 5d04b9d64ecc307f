//! Runs blocking work on separate threads, so that it does not hold up other tasks. In a simulation test there is only one thread, and the
//! work runs on that thread in virtual time.

use std::cell::Cell;
use std::future::Future;
use std::io;
use std::time::Duration;

use rand::Rng;
use tokio::task::JoinHandle;

thread_local! {
    static SIMULATED: Cell<bool> = const { Cell::new(false) };
    static SLOWNESS: Cell<u32> = const { Cell::new(1) };
    static HUNG: Cell<bool> = const { Cell::new(false) };
    static FULL: Cell<bool> = const { Cell::new(false) };
    static WRITES_FAIL: Cell<bool> = const { Cell::new(false) };
}

/// Turns on simulation for this thread: members that are opened on it from now on run all their work on this thread.
pub fn simulate() {
    SIMULATED.set(true);
}

/// Returns whether simulation is turned on for this thread. In a simulation, the store members that are opened on this thread run all their
/// work on it, in virtual time.
pub fn simulated() -> bool {
    SIMULATED.get()
}

/// Makes simulated disk operations on this thread take `factor` times as long from now on.
pub fn slow_disk(factor: u32) {
    SLOWNESS.set(factor);
}

/// Sets whether simulated disk operations on this thread hang from now on.
pub fn hang_disk(hung: bool) {
    HUNG.set(hung);
}

/// Sets whether the simulated disk reports that it has no free space. The setting applies to all code that runs on this thread afterwards.
pub fn fill_disk(full: bool) {
    FULL.set(full);
}

/// Sets whether writes to the log and the state fail with a simulated "disk full" error. The setting applies to the code that runs next on
/// this thread.
pub fn fail_writes(fail: bool) {
    WRITES_FAIL.set(fail);
}

/// Fails if writes to the simulated disk are set to fail for lack of space, and succeeds otherwise.
pub fn simulated_write() -> io::Result<()> {
    if WRITES_FAIL.get() { Err(io::Error::from_raw_os_error(libc::ENOSPC)) } else { Ok(()) }
}

/// Returns the free space of the simulated disk, or `None` outside a simulation. The same number is used as the free bytes and as the free
/// inodes.
pub fn simulated_free_space() -> Option<u64> {
    simulated().then(|| if FULL.get() { 0 } else { u64::MAX })
}

/// Waits for the duration of one operation of the simulated disk.
pub async fn wait_for_disk() {
    tokio::time::sleep(disk_time()).await;
    while HUNG.get() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Returns a random duration for one operation of the simulated disk, which is usually short.
fn disk_time() -> Duration {
    let mut random = rand::rng();
    let most = if random.random_ratio(1, 20) { 50_000 } else { 4_000 };
    SLOWNESS.get() * Duration::from_micros(random.random_range(100..most))
}

/// Runs blocking work where it does not block the caller's runtime.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    if !simulated() {
        return tokio::task::spawn_blocking(work);
    }
    tokio::spawn(async {
        wait_for_disk().await;
        work()
    })
}

/// Runs `work` on a thread for blocking work. A panic of `work` continues in the caller.
pub async fn on_another_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match spawn_blocking(work).await.map_err(|error| error.try_into_panic()) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and drops the caller next.
        Err(Err(_)) => std::future::pending().await,
    }
}

/// A handle to a future that runs in the background, on its own thread with its own async runtime.
pub enum Background {
    Thread(std::thread::JoinHandle<()>),
    Task(JoinHandle<()>),
}

impl Background {
    /// Starts the future that `make` creates on a thread called `name`.
    pub fn start<F>(name: &str, make: impl FnOnce() -> F + Send + 'static) -> io::Result<Self>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        if simulated() {
            return Ok(Self::Task(tokio::spawn(make())));
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = std::thread::Builder::new().name(name.to_owned());
        let thread = thread.spawn(move || {
            runtime.block_on(make());
            // What still blocks on the disk is not waited for.
            runtime.shutdown_background();
        });
        Ok(Self::Thread(thread?))
    }

    /// Waits until the background future has finished, and returns whether it did so without a panic.
    pub async fn ended(self) -> bool {
        match self {
            Self::Thread(thread) => {
                let joined = spawn_blocking(move || thread.join()).await;
                matches!(joined, Ok(Ok(())))
            }
            Self::Task(task) => task.await.is_ok(),
        }
    }
}
