//! The panic hook. A panic in a task or a request does not end the process, so the hook makes each panic visible: in the log, in a metric,
//! and to the tests.

use std::any::Any;
use std::fs::File;
use std::io::Write;
use std::panic::{self, UnwindSafe};
use std::process::ExitCode;

/// The environment variable that names an existing file to which a line is appended for each panic. `scripts/fail-on-panic.sh` sets it.
const LOG_VARIABLE: &str = "XEBEC_PANIC_LOG";
/// The exit status that a shell shows for a process that SIGPIPE has ended.
const CLOSED_PIPE: u8 = 141;

/// Runs the whole program with the panic hook installed.
pub fn reported(program: impl FnOnce() -> ExitCode + UnwindSafe) -> ExitCode {
    install_hook();
    panic::catch_unwind(program).unwrap_or_else(|payload| match output_error(&*payload) {
        Some(error) if error.contains("Broken pipe") => CLOSED_PIPE.into(),
        Some(error) => {
            let _ = writeln!(std::io::stderr(), "error: {error}");
            ExitCode::FAILURE
        }
        None => panic::resume_unwind(payload),
    })
}

/// Returns whether the process runs in a test that fails on a panic.
pub fn fail_a_test() -> bool {
    std::env::var_os(LOG_VARIABLE).is_some()
}

fn install_hook() {
    // It is opened now, because the process may have run out of file descriptors when it panics.
    let file = std::env::var_os(LOG_VARIABLE).and_then(|path| File::options().append(true).open(path).ok());
    let wants_backtrace = std::env::var_os("RUST_BACKTRACE").is_some_and(|value| value != "0");
    let (default_hook, main_thread) = (panic::take_hook(), std::thread::current().id());
    panic::set_hook(Box::new(move |info| {
        if std::thread::current().id() == main_thread && output_error(info.payload()).is_some() {
            return;
        }
        component_metrics::count_panic();
        let line = info.to_string().replace('\n', " ");
        if let Some(mut file) = file.as_ref() {
            let _ = file.write_all(format!("{line}\n").as_bytes());
        }
        if wants_backtrace || !tracing::enabled!(tracing::Level::ERROR) {
            default_hook(info);
        } else {
            tracing::error!("{line}; this is a bug, please report it with `xebec report`");
        }
    }));
}

/// Returns the panic's message if it comes from a `println!` whose output is closed or full, as in `xebec status | head`. Such a panic is
/// not a bug.
fn output_error(payload: &(dyn Any + Send)) -> Option<&String> {
    payload.downcast_ref::<String>().filter(|message| message.starts_with("failed printing to std"))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use component_metrics::Component;

    /// Checks that a caught panic is counted and fails the test run. The test runs itself a second time under the script that wraps all
    /// whole-system tests and chaos runs.
    #[test]
    fn caught_panic_is_counted_in_the_metrics_and_makes_the_fail_on_panic_script_fail() {
        const INNER: &str = "XEBEC_TEST_PANICS";
        if std::env::var_os(INNER).is_some() {
            super::install_hook();
            assert!(std::thread::spawn(|| panic!("planted")).join().is_err());
            return assert!(Component::Kubelet.page().finish().contains("xebec_panics_total 1\n"));
        }
        let mut command = Command::new("scripts/fail-on-panic.sh");
        command.arg(std::env::current_exe().unwrap()).arg("panics::tests::");
        let output = command.env(INNER, "1").output().unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!output.status.success(), "{printed}");
        for part in ["ok. 1 passed", "xebec panicked", "planted"] {
            assert!(printed.contains(part), "{printed}");
        }
    }
}
