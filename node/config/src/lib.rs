//! The kubelet's settings. One table defines Xebec's flags, `--kubelet-arg`, the fields of a KubeletConfiguration, and `/configz`.
//!
//! The sources of a setting are, from lowest to highest precedence: the defaults, the configuration file, the drop-in files,
//! `--kubelet-arg`, and Xebec's own flags. Every value is first converted to the syntax of a flag, so that each setting needs only one
//! parser.
//!
//! Upstream: `cmd/kubelet/app/options`, `pkg/kubelet/apis/config/validation`.

mod feature_gates;
mod file;
mod flags;
mod syntax;
mod table;
mod translate;
mod unsupported;
mod values;
pub mod yaml;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use node_core::config::{CpuManagerPolicy, DEFAULT_HEALTHZ_PORT, DEFAULT_KUBELET_PORT, KubeletConfig, RuntimeConfig};
use node_core::sysctls::UnsafeSysctls;
use node_core::thresholds::{Signal, Thresholds};
use serde_json::{Map, Value};

pub use file::DEFAULT_FOLDER;
pub use flags::{Flag, flags, list_text};
pub use syntax::Syntax;
pub use translate::{Translated, translate};
pub use values::{size, switch};

/// The minimum similarity for a known name to be suggested in place of an unknown one, the same as for clap's own flags.
const SIMILAR: f64 = 0.8;

/// The unresolved sources of the kubelet's settings, from the command line and Xebec's configuration file. [`Settings::resolve`] interprets
/// them.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// The path of the KubeletConfiguration file, from `--kubelet-config`.
    pub file: Option<PathBuf>,
    /// The directory of the KubeletConfiguration drop-in files, from `--kubelet-config-dir`.
    pub folder: Option<PathBuf>,
    /// The values of `--kubelet-arg`.
    pub arguments: Vec<String>,
    /// The kubelet settings that were given as Xebec's own flags, and not in the kubelet's syntax. Each entry holds the flag and its value.
    pub own: Vec<(Flag, String)>,
}

/// The API server's validation rules for a Node's labels and taints. The binary passes them in, because the node's crates do not depend on
/// those of the control plane.
#[derive(Debug)]
pub struct LabelRules {
    pub key_errors: fn(&str) -> Vec<String>,
    pub value_errors: fn(&str) -> Vec<String>,
    /// Whether a node may not give itself a label with this key.
    pub is_forbidden: fn(&str) -> bool,
}

/// A row of the settings table, which describes one setting of the kubelet or of a k3s node.
#[derive(Debug)]
struct Row {
    /// The setting's field path in a KubeletConfiguration, with dots between levels, or empty if it has no field.
    field: &'static str,
    /// The name of the kubelet's command-line flag for this setting, or empty if the setting has no flag.
    flag: &'static str,
    syntax: Syntax,
    effect: Effect,
}

#[derive(Debug)]
enum Effect {
    Sets(OwnFlag, Access),
    /// The setting accepts any value but has no effect, for the given reason.
    Needless(&'static str),
    /// This kubelet setting accepts any list of feature gates, but has no effect. Each item that asks for something other than Xebec's
    /// actual behavior causes a warning.
    FeatureGates,
    /// The setting supports only the listed values, which match Xebec's behavior. Any other value is reported with the given advice.
    Only(&'static [&'static str], &'static str, Otherwise),
}

/// What the agent does at startup if a setting has an unsupported value.
#[derive(Debug, PartialEq, Eq)]
enum Otherwise {
    Warn,
    /// The agent refuses to start if this kubelet setting has an unsupported value, because ignoring the value would be unsafe.
    Refuse,
}

/// A flag of `xebec server` and `xebec agent`.
#[derive(Debug)]
struct OwnFlag {
    name: &'static str,
    value_name: &'static str,
    help: &'static str,
}

/// The setter and getter of a setting, which use the text syntax of its flag.
#[derive(Debug)]
struct Access {
    set: fn(&mut Settings, &str, &LabelRules) -> Result<()>,
    get: fn(&Settings) -> String,
}

impl Row {
    fn all() -> impl Iterator<Item = &'static Row> + Clone {
        let supported = table::SECTIONS.iter().flat_map(|(_, rows)| *rows);
        supported.chain(unsupported::ROWS)
    }

    fn own_flag(&self) -> &'static str {
        match &self.effect {
            Effect::Sets(flag, _) => flag.name,
            Effect::Needless(_) | Effect::FeatureGates | Effect::Only(..) => "",
        }
    }
}

/// A value that the user gave for a setting, with its source.
#[derive(Debug, Clone)]
struct Given {
    row: &'static Row,
    text: String,
    /// Where this setting's value came from, for error messages: a flag, or a field and its configuration file.
    source: String,
}

impl Given {
    /// Returns an error message if the kubelet setting is supported only with certain values, and the given value is not one of them.
    fn unsupported(&self) -> Option<String> {
        let Effect::Only(accepted, advice, _) = &self.row.effect else {
            return None;
        };
        let text = self.text.trim();
        let word = values::switch(text).map_or_else(|_| text.into(), |on| on.to_string());
        let is_it = |one: &&str| one.eq_ignore_ascii_case(text) || **one == word;
        let except = accepted.first().map(|one| format!(", except as {one}"));
        (!text.is_empty() && !accepted.iter().any(is_it))
            .then(|| format!("not supported{}: {advice}", except.unwrap_or_default()))
    }
}

/// A message that is logged at startup about a setting that has no effect.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Notice {
    AlreadySo(String),
    Warning(String),
}

/// The kubelet's settings, merged from the defaults, the files and the flags.
#[derive(Debug, Clone)]
pub struct Settings {
    pub config: KubeletConfig,
    pub runtime: RuntimeConfig,
    pub port: u16,
    pub healthz_port: u16,
    pub read_only_port: u16,
    pub resolv_conf: Option<PathBuf>,
    pub container_runtime_endpoint: Option<String>,
    /// The allowed unsafe sysctls, both as the user wrote them and parsed.
    pub allowed_unsafe_sysctls: (String, UnsafeSysctls),
    pub local_storage_path: Option<PathBuf>,
    merge_default_eviction_settings: bool,
    notices: Vec<Notice>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            config: KubeletConfig::default(),
            runtime: RuntimeConfig::default(),
            port: DEFAULT_KUBELET_PORT,
            healthz_port: DEFAULT_HEALTHZ_PORT,
            read_only_port: 0,
            resolv_conf: None,
            container_runtime_endpoint: None,
            allowed_unsafe_sysctls: Default::default(),
            local_storage_path: None,
            merge_default_eviction_settings: false,
            notices: Vec::new(),
        }
    }
}

impl Settings {
    /// Builds the settings from all sources, with later ones overriding earlier ones: the configuration files that the flags name, then
    /// `--kubelet-arg`, and then Xebec's own flags.
    pub fn resolve(flags: &Sources, rules: &LabelRules) -> Result<Self> {
        let (mut path, mut folder) = (flags.file.clone(), flags.folder.clone());
        let mut arguments = Vec::new();
        for argument in &flags.arguments {
            let (name, text) = split_argument(argument);
            let source = format!("--kubelet-arg {name}");
            match name.as_str() {
                "config" => _ = path.get_or_insert(absolute(text).context(source)?),
                "config-dir" => _ = folder.get_or_insert(absolute(text).context(source)?),
                _ => add_argument(&mut arguments, &name, text).context(source)?,
            }
        }
        let mut settings = Self::default();
        let mut given = file::read(path.as_deref(), folder.as_deref(), &mut settings.notices)?;
        given.extend(arguments);
        given.extend(flags.own.iter().map(|(flag, text)| flag.given(text)));
        let errors = given.iter().filter_map(|one| {
            let error = settings.apply(one, rules).err()?;
            Some(format!("{}: {error:#}", one.source))
        });
        let errors = Vec::from_iter(errors);
        ensure!(errors.is_empty(), errors.join("\n  "));
        settings.complete(|field| given.iter().any(|one| one.row.field == field))?;
        settings.validate()?;
        Ok(settings)
    }

    fn apply(&mut self, given: &Given, rules: &LabelRules) -> Result<()> {
        let (text, source) = (given.text.trim(), &given.source);
        let notice = match &given.row.effect {
            Effect::Sets(_, access) => return (access.set)(self, text, rules),
            Effect::Needless(why) => Notice::Warning(format!("{source} has no effect: {why}")),
            Effect::FeatureGates => match feature_gates::without_effect(text) {
                None => Notice::AlreadySo(format!("{source} is not needed: it is what Xebec does")),
                Some(why) => Notice::Warning(format!("{source} has no effect: {why}")),
            },
            Effect::Only(_, _, otherwise) => match given.unsupported() {
                None => Notice::AlreadySo(format!("{source} is not needed: it is what Xebec does")),
                Some(why) if *otherwise == Otherwise::Refuse => bail!(why),
                Some(why) => Notice::Warning(format!("{source} has no effect: {why}")),
            },
        };
        self.notices.push(notice);
        Ok(())
    }

    /// Applies those defaults of the kubelet settings that depend on other settings. `is_given` returns whether the user has set the named
    /// field explicitly.
    fn complete(&mut self, is_given: impl Fn(&str) -> bool) -> Result<()> {
        let config = &mut self.config;
        if self.merge_default_eviction_settings {
            let (all, given) = (Thresholds::DEFAULT_HARD, config.eviction_hard.to_string());
            config.eviction_hard = syntax::merge_pairs(all, &given, '<').parse()?;
        }
        let period = config.shutdown_grace_period;
        if !is_given("shutdownGracePeriodCriticalPods") {
            config.shutdown_grace_period_critical_pods = Duration::from_secs(period.as_secs() / 3);
        }
        if !config.shutdown_grace_period_by_pod_priority.is_empty() {
            ensure!(
                !is_given("shutdownGracePeriod") || period.is_zero(),
                "set either shutdownGracePeriodByPodPriority or shutdownGracePeriod (--shutdown-grace-period), not both"
            );
        } else if period.is_zero() {
            let line = "graceful node shutdown is off: shutdownGracePeriod is 0s";
            self.notices.push(Notice::Warning(line.into()));
        }
        Ok(())
    }

    /// Validates the rules that involve several settings.
    fn validate(&self) -> Result<()> {
        let config = &self.config;
        let high = config.image_gc_high_threshold_percent;
        let low = config.image_gc_low_threshold_percent;
        ensure!(
            low < high,
            "imageGCLowThresholdPercent (--image-gc-low-threshold) {low} must be less than imageGCHighThresholdPercent (--image-gc-high-threshold) {high}"
        );
        let max_age = config.image_maximum_gc_age;
        ensure!(
            max_age.is_zero() || max_age > config.image_minimum_gc_age,
            "imageMaximumGCAge (--image-maximum-gc-age) must be greater than imageMinimumGCAge (--minimum-image-ttl-duration)"
        );
        ensure!(
            config.shutdown_grace_period_critical_pods <= config.shutdown_grace_period,
            "shutdownGracePeriodCriticalPods (--shutdown-grace-period-critical-pods) is a part of shutdownGracePeriod (--shutdown-grace-period), and cannot be longer"
        );
        let periods = config.eviction_soft_grace_period.keys();
        let with_period: Vec<Signal> = periods.filter_map(|name| name.parse().ok()).collect();
        let mut soft = config.eviction_soft.signals();
        ensure!(
            soft.all(|signal| with_period.contains(&signal)),
            "each signal of evictionSoft (--eviction-soft) needs a time in evictionSoftGracePeriod (--eviction-soft-grace-period)"
        );
        ensure!(
            config.cpu_manager_policy == CpuManagerPolicy::Static
                || config.cpu_manager_policy_options == Default::default(),
            "cpuManagerPolicyOptions (--cpu-manager-policy-options) needs --cpu-manager-policy=static"
        );
        Ok(())
    }

    /// Logs which of the given settings have no effect, and why.
    pub fn log_notices(&self) {
        for notice in &self.notices {
            match notice {
                Notice::AlreadySo(line) => tracing::info!("{line}"),
                Notice::Warning(line) => tracing::warn!("{line}"),
            }
        }
    }

    /// Returns the messages about the settings that must be logged as warnings.
    pub fn warnings(&self) -> impl Iterator<Item = &str> {
        self.notices.iter().filter_map(|notice| match notice {
            Notice::Warning(line) => Some(line.as_str()),
            Notice::AlreadySo(_) => None,
        })
    }

    /// Returns these settings as the fields of a KubeletConfiguration. Only the fields that have an effect in Xebec are included. As in
    /// upstream's serialization, empty fields are left out.
    pub fn fields(&self) -> Map<String, Value> {
        let fields = Row::all().filter_map(|row| {
            let Effect::Sets(_, access) = &row.effect else {
                return None;
            };
            let text = (access.get)(self);
            let is_shown = !row.field.is_empty() && !text.is_empty();
            is_shown.then(|| match row.field.split_once('.') {
                Some((outer, inner)) => (outer.to_owned(), serde_json::json!({inner: row.syntax.json(&text)})),
                None => (row.field.to_owned(), row.syntax.json(&text)),
            })
        });
        fields.collect()
    }
}

/// Splits a `--kubelet-arg` into its name and value. As in Go's flags, `_` in the name is treated as `-`.
pub fn split_argument(argument: &str) -> (String, &str) {
    let (name, text) = argument.split_once('=').unwrap_or((argument, "true"));
    (name.trim().trim_start_matches('-').replace('_', "-"), text)
}

/// Validates a `--kubelet-arg` in isolation. The files that it names are not read.
pub fn check_argument(name: &str, text: &str, rules: &LabelRules) -> Result<()> {
    let mut given = Vec::new();
    if !matches!(name, "config" | "config-dir") {
        add_argument(&mut given, name, text)?;
    }
    given.iter().try_for_each(|one| Settings::default().apply(one, rules))
}

/// Adds a `--kubelet-arg` to the given values. As with the kubelet, repeating a flag of key-value pairs adds to the earlier pairs.
fn add_argument(all: &mut Vec<Given>, name: &str, text: &str) -> Result<()> {
    let names = |row: &'static Row| [row.flag, row.own_flag()];
    let Some(row) = Row::all().find(|row| !name.is_empty() && names(row).contains(&name)) else {
        let of_file = Row::all().find(|row| !name.is_empty() && row.field == name);
        match of_file.map(|row| names(row).into_iter().find(|flag| !flag.is_empty())) {
            Some(Some(flag)) => bail!("this is a field of the file; its flag is {flag}"),
            Some(None) => bail!("this can only be set in the file of --kubelet-config"),
            None => return Err(unknown("flag", name, Row::all().flat_map(names))),
        }
    };
    if matches!((row.syntax, &row.effect), (Syntax::Path, Effect::Sets(..))) && !text.is_empty() {
        absolute(text)?;
    }
    let earlier = all.iter_mut().find(|one| std::ptr::eq(one.row, row));
    match (earlier, row.syntax) {
        (Some(earlier), Syntax::Pairs(sign)) => {
            earlier.text = syntax::merge_pairs(&earlier.text, text, sign);
        }
        _ => all.push(Given { row, text: text.to_owned(), source: format!("--kubelet-arg {name}") }),
    }
    Ok(())
}

/// Parses a path that must be absolute, because an installed service starts in another directory than `xebec install`.
fn absolute(path: &str) -> Result<PathBuf> {
    ensure!(Path::new(path).is_absolute(), "the path must be absolute");
    Ok(path.into())
}

fn unknown<'a>(what: &str, name: &str, known: impl Iterator<Item = &'a str>) -> anyhow::Error {
    let name = name.to_lowercase();
    let scored = known.map(|known| (strsim::jaro(&name, &known.to_lowercase()), known));
    match scored.max_by(|a, b| a.0.total_cmp(&b.0)) {
        Some((score, known)) if score >= SIMILAR => {
            anyhow!("the kubelet has no such {what}; did you mean {known}?")
        }
        _ => anyhow!("the kubelet has no such {what}; remove it"),
    }
}

#[cfg(test)]
mod tests;
