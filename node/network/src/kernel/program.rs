//! Runs a program of the host with firewall rules as text on its standard input.
//!
//! It must not know what the rules mean.

use std::process::{Output, Stdio};
use std::time::Duration;

use node_io::truncate;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// The maximum length in bytes of a program's error message that is passed on. Some programs quote their whole input.
const MAX_REASON_BYTES: usize = 600;
/// The timeout after which a program, such as `nft`, `iptables-restore` or `wg`, is killed. Loading all rules of a large cluster may take a
/// minute.
const EXEC_TIMEOUT: Duration = Duration::from_secs(300);

/// Runs a command with `input` on its standard input. Returns whether the whole input was written, and the command's output and exit
/// status.
pub(crate) async fn feed(command: &mut Command, input: &str) -> std::io::Result<(std::io::Result<()>, Output)> {
    let mut child = command.stdin(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut stdin = child.stdin.take().expect("its input was asked for");
    // It may complain before it has read everything: both ends must be served at once.
    let write = async {
        let written = stdin.write_all(input.as_bytes()).await;
        drop(stdin);
        written
    };
    let both = async { tokio::join!(write, child.wait_with_output()) };
    let (written, output) = tokio::time::timeout(EXEC_TIMEOUT, both).await?;
    Ok((written, output?))
}

/// Returns a program's error message as one line.
pub(crate) fn complaint(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr);
    let mut reason = text.trim().replace('\n', " ");
    truncate(&mut reason, MAX_REASON_BYTES);
    reason
}
