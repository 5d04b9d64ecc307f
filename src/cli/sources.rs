//! Records which of a service's settings each path of `--config` has given, so that a setting that leaves its file also leaves the
//! installed configuration (ADR 0166). Each item of a list is a value of its own.

use std::collections::BTreeMap;
use std::path::Path;

use cluster_settings::{ClusterSettings, Values};
use flag_sources::k3s::table::is_component_argument;
use serde_json::Value;

use super::layers::Settings;

/// The settings that each path has given, under Xebec's names.
#[derive(Default, PartialEq)]
pub struct Sources(BTreeMap<String, Settings>);

/// The name under which the components' arguments from the command line are recorded.
const COMMAND_LINE: &str = "command line";

/// What a file no longer gives.
#[derive(Default)]
pub struct Dropped {
    /// The values to remove from the installed configuration.
    pub removed: Settings,
    /// The settings that stay, because another file still gives them, or because removing them would change the whole cluster, or part the
    /// machine from its data.
    pub kept: Settings,
}

impl Sources {
    /// Reads the record. One that is missing or damaged is empty, and so removes nothing.
    pub fn read(file: &Path) -> Self {
        Self(serde_json::from_slice(&std::fs::read(file).unwrap_or_default()).unwrap_or_default())
    }

    pub fn render(&self) -> String {
        format!("{:#}\n", serde_json::json!(self.0))
    }

    /// Returns what `path` gave before, and is not among what it has `given` now. `exists` tells whether another path is still there.
    pub fn dropped(&self, path: &str, given: &Settings, exists: impl Fn(&str) -> bool) -> Dropped {
        let dropped = self.0.get(path).map(|before| without(before, given)).unwrap_or_default();
        let others = self.0.iter().filter(|(other, _)| *other != path && exists(other));
        let mut removed = others.fold(dropped.clone(), |rest, (_, theirs)| without(&rest, theirs));
        removed.retain(|name, _| !is_kept(name));
        Dropped { kept: without(&dropped, &removed), removed }
    }

    /// Returns the arguments of Kubernetes' components among the `installed` settings that were neither `given` by this run's file, nor
    /// typed. Another path does not count, because it may be an earlier name of that file.
    pub fn unclaimed_arguments(&self, installed: &Settings, given: &Settings) -> Vec<String> {
        let claims = self.0.get(COMMAND_LINE).into_iter().chain([given]);
        let unclaimed = claims.fold(installed.clone(), |rest, claimed| without(&rest, claimed));
        let arguments = unclaimed.iter().filter(|(name, _)| is_component_argument(name) && !is_kept(name));
        let named = arguments.flat_map(|(name, value)| match value {
            Value::Array(items) => {
                items.iter().filter_map(Value::as_str).map(|item| format!("{name}={item}")).collect()
            }
            _ => vec![name.clone()],
        });
        named.collect()
    }

    /// Records one installation: the file of `--config` has `given` settings, and the command line has `typed` some. `path` is the name
    /// under which that file is recorded, if it is.
    pub fn record(&mut self, path: Option<&str>, given: &Settings, typed: &Settings, exists: impl Fn(&str) -> bool) {
        let typed_before = without(&self.0.remove(COMMAND_LINE).unwrap_or_default(), given);
        for (other, theirs) in &mut self.0 {
            *theirs = without(theirs, typed);
            if path.is_some() && exists(other) {
                theirs.retain(|name, value| value.is_array() || given.get(name).is_none_or(|new| new == value));
            } else {
                // Tools may use a new path at each run.
                *theirs = without(theirs, given);
            }
        }
        self.0.extend(path.map(|path| (path.to_owned(), without(given, typed))));
        let mut arguments = without(&typed_before, typed);
        for (name, value) in typed.iter().filter(|(name, _)| is_component_argument(name)) {
            match (arguments.get_mut(name), value) {
                (Some(Value::Array(items)), Value::Array(more)) => items.extend_from_slice(more),
                _ => drop(arguments.insert(name.clone(), value.clone())),
            }
        }
        self.0.insert(COMMAND_LINE.to_owned(), arguments);
        self.0.retain(|_, settings| !settings.is_empty());
    }
}

/// Returns whether a recorded path still names a file.
pub fn exists(path: &str) -> bool {
    path != COMMAND_LINE && Path::new(path).exists()
}

/// Returns the name under which the file of `--config` is recorded, or `None` if that path stands for another file at each call.
pub fn key(file: &Path) -> Option<String> {
    let mut file = std::path::absolute(file).ok()?;
    // Links stay, because one that leads to each new release still stands for one file.
    if let Some(up) = file.ancestors().find(|folder| folder.ends_with("..")) {
        file = up.canonicalize().ok()?.join(file.strip_prefix(up).ok()?);
    }
    let is_stream = file.starts_with("/proc") || file.starts_with("/dev") && !file.starts_with("/dev/shm");
    file.to_str().filter(|_| !is_stream).map(str::to_owned)
}

fn is_kept(name: &str) -> bool {
    let defaults = ClusterSettings::new(&Values::new(), false).expect("the defaults are valid");
    matches!(name, "data-dir" | "node-name") || defaults.all_values().contains_key(name)
}

/// Returns `settings` without those that `others` also has. Of a list, only the common items are left out.
fn without(settings: &Settings, others: &Settings) -> Settings {
    let rest = settings.iter().filter_map(|(name, value)| match (value, others.get(name)) {
        (_, None) => Some((name.clone(), value.clone())),
        (Value::Array(items), Some(Value::Array(theirs))) => {
            let items = Vec::from_iter(items.iter().filter(|item| !theirs.contains(item)).cloned());
            (!items.is_empty()).then(|| (name.clone(), items.into()))
        }
        _ => None,
    });
    rest.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn settings(value: Value) -> Settings {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn file_removes_only_the_values_that_nothing_else_gives() {
        let first = json!({
            "max-pods": "9", "tls-san": ["a", "b"], "data-dir": "/srv", "node-name": "n", "network-backend": "wireguard",
        });
        let all = json!({"max-pods": "9", "tls-san": ["a", "b"]});
        let exists = |path: &str| ["/base", "/other"].contains(&path);
        // The other path gives its settings first.
        for (other, theirs, typed, now, removed) in [
            ("/other", json!({}), json!({}), first.clone(), json!({})),
            ("/other", json!({}), json!({}), json!({"max-pods": "8", "tls-san": ["a"]}), json!({"tls-san": ["b"]})),
            ("/other", json!({"max-pods": "8"}), json!({}), json!({}), all.clone()),
            ("/other", json!({"max-pods": "9"}), json!({"tls-san": ["a"]}), json!({}), json!({"tls-san": ["b"]})),
            ("/deleted", all.clone(), json!({}), json!({}), all.clone()),
        ] {
            let mut sources = Sources::default();
            sources.record(Some(other), &settings(theirs), &Settings::new(), exists);
            sources.record(Some("/base"), &settings(first.clone()), &Settings::new(), exists);
            sources.record(None, &Settings::new(), &settings(typed), exists);
            let dropped = sources.dropped("/base", &settings(now.clone()), exists);
            assert_eq!(json!(dropped.removed), removed);
            assert_eq!(dropped.kept.contains_key("network-backend"), now != first);
            assert!(sources.dropped("/new", &Settings::new(), exists).removed.is_empty());
        }
    }

    #[test]
    fn arguments_of_components_that_the_file_lacks_are_named_unless_they_were_typed() {
        let installed = settings(json!({
            "token-auth-file": "/tokens", "disable-admission-plugins": ["A", "B", "C", "D"], "scheduler-config": "/s",
            "request-timeout": "9s", "tls-san": ["a"], "service-cidr": "10.0.0.0/24",
        }));
        let mut sources = Sources::default();
        sources.record(Some("/earlier"), &settings(json!({"token-auth-file": "/tokens"})), &Settings::new(), |_| true);
        let given = settings(json!({"request-timeout": "9s", "disable-admission-plugins": ["A"]}));
        for typed in ["C", "D"] {
            sources.record(Some("/base"), &given, &settings(json!({"disable-admission-plugins": [typed]})), |_| true);
        }
        let named = sources.unclaimed_arguments(&installed, &given);
        assert_eq!(named, ["token-auth-file", "disable-admission-plugins=B", "scheduler-config"]);
    }

    #[test]
    fn streams_are_not_recorded_and_a_file_has_one_name() {
        for (path, is_recorded) in [("/dev/stdin", false), ("/dev/fd/63", false), ("/dev/shm/a", true), ("a", true)] {
            assert_eq!(key(Path::new(path)).is_some(), is_recorded, "{path}");
        }
        assert_eq!(key(Path::new("/usr/../etc/a")), key(Path::new("/etc/a")));
    }
}
