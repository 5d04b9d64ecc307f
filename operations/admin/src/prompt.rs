//! Asks the operator to confirm what cannot be undone.

use std::io::IsTerminal;

use anyhow::{Result, ensure};

/// Fails unless the operator answers yes. It is for commands that have the flag `--yes`, which a script must give.
pub fn confirm(question: &str) -> Result<()> {
    ensure!(std::io::stdin().is_terminal(), "nothing was changed, because there is no terminal to ask at; add --yes");
    ask(question)
}

/// Asks like [`confirm`] at a terminal, and succeeds without one. It is for commands that scripts of released versions run unasked.
pub fn confirm_at_terminal(question: &str) -> Result<()> {
    if std::io::stdin().is_terminal() { ask(question) } else { Ok(()) }
}

fn ask(question: &str) -> Result<()> {
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    ensure!(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"), "nothing was changed");
    Ok(())
}
