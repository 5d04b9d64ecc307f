//! Turns the flags and files of an old kubelet into Xebec's own flags, which do not depend on those files.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::{Effect, LabelRules, Settings, add_argument, file};

/// The result of [`translate`]: the Xebec flags that correspond to a kubelet's settings, with notes and the unsupported settings.
#[derive(Debug, Default)]
pub struct Translated {
    /// The Xebec flags that the kubelet's flags and files translate to, as names and values.
    pub flags: Vec<(&'static str, String)>,
    pub notes: Vec<String>,
    pub unsupported: Vec<String>,
}

/// Translates a kubelet's settings into Xebec's flags. `arguments` are the names and values of the kubelet's flags. `files` are read before
/// the files that the flags name.
pub fn translate(arguments: &[(String, String)], mut files: Vec<PathBuf>, rules: &LabelRules) -> Result<Translated> {
    let mut into = Translated::default();
    let (mut flags, mut drop_ins) = (Vec::new(), Vec::new());
    for (name, text) in arguments {
        match name.as_str() {
            "config" => files.push(text.into()),
            "config-dir" => file::add_drop_ins(Path::new(text), &mut drop_ins, &mut Vec::new())
                .with_context(|| format!("cannot read {text}"))?,
            "hostname-override" => into.flags.push(("node-name", text.to_lowercase())),
            "node-ip" if !["", "0.0.0.0", "::"].contains(&text.as_str()) => into.flags.push(("node-ip", text.clone())),
            _ => {
                if let Err(error) = add_argument(&mut flags, name, text) {
                    into.unsupported.push(format!("--{name} of the kubelet: {error:#}"));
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
        match (Settings::default().apply(&given, rules), &row.effect) {
            (Err(error), _) => into.unsupported.push(format!("{}: {error:#}", given.source)),
            (Ok(()), Effect::Sets(flag, _)) => into.flags.push((flag.name, given.text.clone())),
            (Ok(()), Effect::Needless(_) | Effect::FeatureGates) => {
                needless.push(if row.field.is_empty() { row.flag } else { row.field })
            }
            (Ok(()), Effect::Only(..)) => {}
        }
    }
    if !needless.is_empty() {
        into.notes.push(format!("these settings of the kubelet have no effect in Xebec: {}", needless.join(", ")));
    }
    Ok(into)
}
