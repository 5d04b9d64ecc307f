//! Where work runs that must not hold up others: on threads of its own. A simulation has but one thread, and does
//! there in virtual time what elsewhere is done beside it.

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

/// Lets members that are opened on this thread from now on use no other.
pub fn simulate() {
    SIMULATED.set(true);
}

/// Whether members on this thread are simulated.
pub fn simulated() -> bool {
    SIMULATED.get()
}

/// Makes the simulated disk of what runs next slower, by that factor.
pub fn slow_disk(factor: u32) {
    SLOWNESS.set(factor);
}

/// Sets whether the simulated disk of what runs next finishes nothing.
pub fn hang_disk(hung: bool) {
    HUNG.set(hung);
}

/// Sets whether the simulated disk of what runs next reports that it has no free space.
pub fn fill_disk(full: bool) {
    FULL.set(full);
}

/// Sets whether writes to log and state fail for lack of space, on the simulated disk of what runs next.
pub fn fail_writes(fail: bool) {
    WRITES_FAIL.set(fail);
}

/// Fails only on such a simulated disk.
pub fn simulated_write() -> io::Result<()> {
    if WRITES_FAIL.get() {
        Err(io::Error::from_raw_os_error(libc::ENOSPC))
    } else {
        Ok(())
    }
}

/// The free bytes and inodes of a simulated disk; none for a real one.
pub fn simulated_free_space() -> Option<u64> {
    simulated().then(|| if FULL.get() { 0 } else { u64::MAX })
}

/// Waits for as long as a simulated disk takes for something.
pub async fn wait_for_disk() {
    tokio::time::sleep(disk_time()).await;
    while HUNG.get() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Mostly short.
fn disk_time() -> Duration {
    let mut random = rand::rng();
    let most = if random.random_ratio(1, 20) {
        50_000
    } else {
        4_000
    };
    SLOWNESS.get() * Duration::from_micros(random.random_range(100..most))
}

/// Does work that blocks, elsewhere.
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    if !simulated() {
        return tokio::task::spawn_blocking(work);
    }
    tokio::spawn(async {
        wait_for_disk().await;
        work()
    })
}

/// A future that runs beside everything else: on a thread and a runtime of its own.
pub enum Background {
    Thread(std::thread::JoinHandle<()>),
    Task(JoinHandle<()>),
}

impl Background {
    /// Starts it on a thread of that name.
    pub fn start<F>(name: &str, make: impl FnOnce() -> F + Send + 'static) -> io::Result<Self>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        if simulated() {
            return Ok(Self::Task(tokio::spawn(make())));
        }
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let thread = std::thread::Builder::new().name(name.to_owned());
        let thread = thread.spawn(move || {
            runtime.block_on(make());
            // What still blocks on the disk is not waited for.
            runtime.shutdown_background();
        });
        Ok(Self::Thread(thread?))
    }

    /// Waits until it has ended; whether it did so without a panic.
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
