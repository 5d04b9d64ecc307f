//! Repeats a restore's command line with each purpose, so that an operator in an emergency can paste the right one.

use anyhow::{Error, anyhow};

/// The flags whose values must not reach a terminal or a script's log.
const SECRET_FLAGS: [&str; 5] =
    ["--token", "--etcd-s3-secret-key", "--s3-secret-key", "--etcd-s3-session-token", "--s3-session-token"];

/// Returns the error for a restore with neither `--replace` nor `--test-copy`.
pub fn missing() -> Error {
    let arguments = std::env::args_os().skip(1).map(|argument| argument.to_string_lossy().into_owned());
    anyhow!("nothing was restored: say what the restore is for.\n{}", masters::purpose_commands(&line(arguments)))
}

fn line(arguments: impl IntoIterator<Item = String>) -> String {
    let mut words = vec!["xebec".to_owned()];
    let mut arguments = arguments.into_iter();
    while let Some(argument) = arguments.next() {
        let flag = argument.split('=').next().unwrap_or_default();
        if SECRET_FLAGS.contains(&flag) {
            if flag == argument {
                arguments.next();
            }
            words.push(format!("{flag} SECRET"));
        } else {
            words.push(shlex::try_quote(&argument).unwrap_or_default().into_owned());
        }
    }
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_command_line_is_quoted_and_has_no_secret() {
        let given = ["cluster", "restore", "my backup", "--token", "abc", "--etcd-s3-secret-key=def", "--etcd-s3"];
        assert_eq!(
            line(given.map(str::to_owned)),
            "xebec cluster restore 'my backup' --token SECRET --etcd-s3-secret-key SECRET --etcd-s3"
        );
    }
}
