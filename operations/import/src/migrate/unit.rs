//! Reads the command line and the environment of a systemd service from its files, because the service is stopped when they are needed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::plan::{names_in, read};

/// The directories of systemd's unit files. A file in a later directory overrides one of the same name in an earlier directory.
const DIRECTORIES: [&str; 5] = [
    "/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/usr/local/lib/systemd/system",
    "/run/systemd/system",
    "/etc/systemd/system",
];

#[derive(Default)]
pub struct Unit {
    pub name: &'static str,
    pub file: PathBuf,
    /// The program that the systemd unit starts and its arguments, with environment variables expanded.
    pub command: Vec<String>,
    pub environment: BTreeMap<String, String>,
}

impl Unit {
    /// Reads the unit of the service `name`. Returns `None` if the service is not installed.
    pub fn read(name: &'static str) -> Result<Option<Self>> {
        let files = DIRECTORIES.map(|directory| Path::new(directory).join(format!("{name}.service")));
        let Some(file) = files.iter().rfind(|file| file.is_file()) else {
            return Ok(None);
        };
        let mut drop_ins = BTreeMap::new();
        for directory in files.iter().map(|file| file.with_extension("service.d")) {
            let names = names_in(&directory)?.into_iter().filter(|name| name.ends_with(".conf"));
            drop_ins.extend(names.map(|name| (name.clone(), directory.join(name))));
        }
        let texts: Result<Vec<_>> = [file].into_iter().chain(drop_ins.values()).map(|file| read(file)).collect();
        let mut unit = Self { name, file: file.clone(), ..Self::default() };
        unit.parse(&texts?.join("\n\n")).with_context(|| format!("in {} or its drop-in files", file.display()))?;
        Ok(Some(unit))
    }

    fn parse(&mut self, text: &str) -> Result<()> {
        let (mut command, mut files) = (String::new(), Vec::new());
        for (key, value) in assignments(text) {
            let value = Vec::from_iter(value.split("%%").map(|part| part.replace("%N", self.name))).join("%");
            match (key.as_str(), value.as_str()) {
                ("ExecStart", _) => command = value,
                ("Environment", "") => self.environment.clear(),
                ("Environment", _) => self.environment.extend(assignments(&words(&value)?.join("\n"))),
                ("EnvironmentFile", "") => files.clear(),
                ("EnvironmentFile", path) => files.push(PathBuf::from(path.trim_start_matches('-'))),
                _ => {}
            }
        }
        for file in files.iter().filter(|file| file.exists()) {
            for (name, value) in assignments(&read(file)?) {
                let value = if value.starts_with(['"', '\'']) {
                    words(&value).with_context(|| format!("{name} in {}", file.display()))?.join(" ")
                } else {
                    value
                };
                self.environment.insert(name, value);
            }
        }
        let value = |name: &str| self.environment.get(name).map_or("", String::as_str);
        for word in words(&command)? {
            if let Some(name) = word.strip_prefix('$').filter(|name| !name.starts_with(['{', '$'])) {
                self.command.extend(words(value(name))?);
                continue;
            }
            let expanded = word.split("$$").map(|text| {
                let mut parts = text.split("${");
                let start = parts.next().unwrap_or_default().to_owned();
                parts.filter_map(|part| part.split_once('}')).fold(start, |all, (name, rest)| all + value(name) + rest)
            });
            self.command.push(Vec::from_iter(expanded).join("$"));
        }
        Ok(())
    }

    pub fn is_enabled(&self) -> bool {
        is_enabled(self.name)
    }
}

/// Returns whether the service `name` starts at boot.
pub fn is_enabled(name: &str) -> bool {
    Path::new(&format!("/etc/systemd/system/multi-user.target.wants/{name}.service")).exists()
}

/// Parses the `KEY=VALUE` lines of a file. A backslash at the end of a line continues it.
fn assignments(text: &str) -> Vec<(String, String)> {
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
    let text = String::from_iter(lines.flat_map(|line| [line, "\n"])).replace("\\\n", " ");
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    pairs.map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned())).collect()
}

fn words(text: &str) -> Result<Vec<String>> {
    shlex::split(text).context("a quote is not closed")
}

/// Returns the name and value of each flag in a command line. A flag without a value gets the value `true`.
pub fn flags(command: &[String]) -> Vec<(String, String)> {
    let (mut words, mut flags) = (command.iter().peekable(), Vec::new());
    while let Some(word) = words.find(|word| word.starts_with('-')) {
        let flag = word.trim_start_matches('-');
        let (name, value) = flag.split_once('=').unwrap_or_else(|| {
            let next =
                words.next_if(|next| !next.starts_with('-') || flag.ends_with("-arg") || next.parse::<i64>().is_ok());
            (flag, next.map_or("true", String::as_str))
        });
        flags.push((name.replace('_', "-"), value.to_owned()));
    }
    flags
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_of_a_systemd_unit_is_parsed_as_systemd_parses_it() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("old"), "# A=0\nA=\"--a=2 \\\n --b -1\"\nC=x y\n").unwrap();
        let text = format!(
            "ExecStart=old --gone\nEnvironment=\"A=--a=1\" D=100%%\nEnvironmentFile=-{0}/%N\nEnvironmentFile=-{0}/missing\nExecStart=\n\
             ExecStart=old $A $UNSET \\\n#  --comment \\\n\t'--c' ${{C}} --d=${{D}}$$ --e --f-arg --g=h \\\n\nRestart=always",
            folder.path().display()
        );
        let mut unit = Unit { name: "old", ..Unit::default() };
        unit.parse(&text).unwrap();
        let flags = Vec::from_iter(flags(&unit.command).iter().map(|(name, value)| format!("{name}:{value}")));
        assert_eq!(flags, ["a:2", "b:-1", "c:x y", "d:100%$", "e:true", "f-arg:--g=h"]);
    }
}
