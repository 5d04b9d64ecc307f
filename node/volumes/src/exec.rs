//! Runs the host's programs that volumes need, and names the package to install if a program is missing.

use std::fs::File;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use node_core::path_calls::on_own_thread;
use node_io::find_program;
use rustix::process::{Pid, Signal, kill_process_group};
use tonic::Status;

use super::driver::Result;

/// The maximum length of a program's error message that is passed on, in bytes.
const MAX_COMPLAINT_BYTES: usize = 600;

/// The external programs that volumes need. Each entry has the program's name, the package that provides it on Debian and Ubuntu, and the
/// package that provides it on other distributions.
const PACKAGES: [(&str, &str, &str); 10] = [
    ("blkid", "util-linux", "util-linux"),
    ("e2fsck", "e2fsprogs", "e2fsprogs"),
    ("losetup", "mount", "util-linux"),
    ("mkfs.ext4", "e2fsprogs", "e2fsprogs"),
    ("mkfs.xfs", "xfsprogs", "xfsprogs"),
    ("mount", "mount", "util-linux"),
    ("mount.nfs", "nfs-common", "nfs-utils"),
    ("resize2fs", "e2fsprogs", "e2fsprogs"),
    ("xfs_growfs", "xfsprogs", "xfsprogs"),
    ("xfs_repair", "xfsprogs", "xfsprogs"),
];

/// Returns a `Command` that runs `program` with these arguments in the C locale. Fails if the program is not installed.
pub(super) fn command(program: &str, arguments: &[&str]) -> Result<Command> {
    let path = find_program(program).ok_or_else(|| missing(program))?;
    let mut command = Command::new(path);
    command.args(arguments).env("LC_ALL", "C");
    Ok(command)
}

/// Runs a program to its end; returns what it printed.
pub(super) fn run(program: &str, arguments: &[&str]) -> Result<String> {
    let (code, output) = outcome(program, arguments)?;
    match code {
        0 => Ok(output),
        _ => Err(Status::internal(output)),
    }
}

/// Runs a program, and returns its exit code with its output, or with its error message if the code is not 0.
pub(super) fn outcome(program: &str, arguments: &[&str]) -> Result<(i32, String)> {
    end(program, &mut command(program, arguments)?)
}

/// Runs a program, and returns its exit code and output as `outcome` does. The program inherits `file`, and so keeps the file's lock held.
/// If the program outlives the agent, the next agent finds the file locked.
pub(super) fn outcome_with(file: &File, program: &str, arguments: &[&str]) -> Result<(i32, String)> {
    let file = file.try_clone();
    let file = file.map_err(|error| Status::internal(format!("{program}: {error}")))?;
    end(program, command(program, arguments)?.stdin(file))
}

fn end(program: &str, command: &mut Command) -> Result<(i32, String)> {
    let output = command.output().map_err(|error| Status::internal(format!("{program}: {error}")))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_string();
    let code = output.status.code().unwrap_or(-1);
    if code == 0 {
        return Ok((0, text(&output.stdout)));
    }
    let message = match text(&output.stderr) {
        nothing if nothing.is_empty() => text(&output.stdout),
        message => message,
    };
    Ok((code, complaint(program, &output.status.to_string(), &message)))
}

/// Runs a program to its end. Dropping the future kills the program together with its children: `mount` leaves the work to a helper, which
/// would otherwise still mount the volume when a hung server returns.
pub(super) async fn output_or_kill(command: Command) -> std::io::Result<Output> {
    let mut command = tokio::process::Command::from(command);
    let child = command.process_group(0).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut group = ProcessGroup(child.id().and_then(|pid| Pid::from_raw(pid.cast_signed())));
    let output = child.wait_with_output().await?;
    group.0.take();
    Ok(output)
}

/// Kills a process group when it is dropped.
struct ProcessGroup(Option<Pid>);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// Formats the error output `message` of a failed program as one line, `PROGRAM: MESSAGE`. If `message` is empty, `ended` is used instead,
/// which says how the program ended, such as `exit status: 32`.
pub(super) fn complaint(program: &str, ended: &str, message: &str) -> String {
    let mut message = message.trim().replace('\n', " ");
    node_io::truncate(&mut message, MAX_COMPLAINT_BYTES);
    let about = format!("{program}: ");
    let message = message.strip_prefix(&about).unwrap_or(&message);
    match message {
        "" => format!("{program}: {ended}"),
        message => format!("{program}: {message}"),
    }
}

fn missing(program: &str) -> Status {
    let row = PACKAGES.iter().find(|(name, ..)| *name == program);
    let fix = row.map_or(String::new(), |(_, debian, others)| {
        if debian == others {
            format!("; install the package {debian}")
        } else {
            format!("; install the package {debian} (Debian, Ubuntu) or {others} (others)")
        }
    });
    Status::failed_precondition(format!("{program} is missing on this node{fix}"))
}

/// Runs blocking work on a thread of its own, since the path that it works on may hang.
pub(super) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let done = on_own_thread(work).await;
    done.unwrap_or_else(|error| Err(Status::internal(error.to_string())))
}

/// Converts a path to a string for use as a program's argument.
pub(super) fn text(path: &Path) -> Result<&str> {
    let message = || Status::invalid_argument(format!("{}: not UTF-8", path.display()));
    path.to_str().ok_or_else(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn cancelled_program_leaves_no_child_running() {
        let folder = tempfile::tempdir().unwrap();
        let fifo = folder.path().join("fifo");
        run("mkfifo", &[text(&fifo).unwrap()]).unwrap();
        let script = r#"(sleep 30; echo mounted) >"$0" & wait"#;
        let program = output_or_kill(command("sh", &["-c", script, text(&fifo).unwrap()]).unwrap());
        let from_child = tokio::select! {
            output = program => panic!("it has ended: {output:?}"),
            opened = tokio::task::spawn_blocking(move || File::open(fifo)) => opened.unwrap().unwrap(),
        };
        assert_eq!(std::io::read_to_string(from_child).unwrap(), "");
    }

    #[test]
    fn missing_program_error_names_the_package_that_provides_it() {
        let check = |program: &str, expect: &str| {
            let message = missing(program);
            assert_eq!(message.message(), expect);
            assert_eq!(message.code(), tonic::Code::FailedPrecondition);
        };
        check("mkfs.ext4", "mkfs.ext4 is missing on this node; install the package e2fsprogs");
        check(
            "mount.nfs",
            "mount.nfs is missing on this node; install the package nfs-common (Debian, Ubuntu) or nfs-utils (others)",
        );
    }

    #[test]
    fn program_error_is_one_line_that_names_the_program_once() {
        let check = |message: &str, expect: &str| {
            assert_eq!(complaint("mount", "exit status: 32", message), expect);
        };
        check("mount: /x: busy.\n", "mount: /x: busy.");
        check("one\ntwo", "mount: one two");
        check("", "mount: exit status: 32");
    }
}
