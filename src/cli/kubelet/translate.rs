//! Turns the flags and files of an old kubelet into Xebec's own flags, which do not depend on those files.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::{Effect, Settings, add_argument, file};
use crate::cli::migrate::Translated;

/// `arguments` are the names and values of the kubelet's flags. `files` are read before those that the flags name.
pub fn translate(
    arguments: &[(String, String)],
    mut files: Vec<PathBuf>,
    into: &mut Translated,
) -> Result<()> {
    let (mut flags, mut drop_ins) = (Vec::new(), Vec::new());
    for (name, text) in arguments {
        match name.as_str() {
            "config" => files.push(text.into()),
            "config-dir" => file::add_drop_ins(Path::new(text), &mut drop_ins, &mut Vec::new())
                .with_context(|| format!("cannot read {text}"))?,
            "hostname-override" => into
                .flags
                .push(format!("--node-name={}", text.to_lowercase())),
            "node-ip" if !["", "0.0.0.0", "::"].contains(&text.as_str()) => {
                into.flags.push(format!("--node-ip={text}"))
            }
            _ => {
                if let Err(error) = add_argument(&mut flags, name, text) {
                    into.unsupported
                        .push(format!("--{name} of the kubelet: {error:#}"));
                }
            }
        }
    }
    files.extend(drop_ins);
    let mut needless = Vec::new();
    let fields = file::read_all(&files, &mut into.notes)?;
    for given in fields.into_iter().chain(flags) {
        let row = given.row;
        // A node that already runs pods may depend on what a new one only warns of.
        if let Some(why) = given.unsupported() {
            into.unsupported.push(format!("{}: {why}", given.source));
            continue;
        }
        match (Settings::default().apply(&given), &row.effect) {
            (Err(error), _) => into
                .unsupported
                .push(format!("{}: {error:#}", given.source)),
            (Ok(()), Effect::Sets(flag, _)) => {
                into.flags.push(format!("--{}={}", flag.name, given.text))
            }
            (Ok(()), Effect::Needless(_)) => needless.push(if row.field.is_empty() {
                row.flag
            } else {
                row.field
            }),
            (Ok(()), Effect::Only(..)) => {}
        }
    }
    if !needless.is_empty() {
        into.notes.push(format!(
            "these settings of the kubelet have no effect in Xebec: {}",
            needless.join(", ")
        ));
    }
    Ok(())
}
