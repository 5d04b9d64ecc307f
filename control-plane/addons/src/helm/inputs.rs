//! Builds the arguments and files of `helm install` or `helm upgrade` from a HelmChart, its HelmChartConfig and their Secrets.
//!
//! A user's text is only ever the content of a file, the value in `--flag=VALUE`, or an argument after `--`.

use std::path::{Component, Path};
use std::time::Duration;

use api_client::escape;
use api_machinery::ObjectExt;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

use super::error::ChartError::{self, Invalid, Missing, TooLarge};
use crate::manifest::digest;
use crate::objects::Api;

/// The URL prefix under which k3s serves the folder `server/static`.
const STATIC_URL: &str = "https://%{KUBERNETES_API}%/static/";
const STABLE_REPOSITORY: &str = "https://charts.helm.sh/stable";
/// Helm reads only this file for a chart that a repository's index points to in a registry.
pub const REGISTRY_CONFIG: &str = ".docker/config.json";
const MAX_MIB: usize = 16;
const MAX_SOURCES: usize = 100;
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);
const MAX_TIMEOUT: Duration = Duration::from_secs(3600);

/// Where the chart comes from.
#[derive(Debug, PartialEq)]
pub enum Source {
    Archive(Vec<u8>),
    /// The chart is a file below `DATA_DIR/server/static`.
    Static(String),
    Url(String),
    Repository {
        url: String,
        chart: String,
    },
}

impl Source {
    pub fn of(spec: &Value) -> Result<Self, ChartError> {
        let [chart, repo, content] = ["chart", "repo", "chartContent"].map(|field| spec.text(&[field]));
        let is_http = |url: &str| url.starts_with("https://") || url.starts_with("http://");
        let is_below = |path: &str| {
            !path.is_empty() && Path::new(path).components().all(|part| matches!(part, Component::Normal(_)))
        };
        let in_repository = |url: &str, chart: &str| {
            if is_below(chart) {
                Ok(Self::Repository { url: url.into(), chart: chart.into() })
            } else {
                Err(Invalid("chart", "expected the name of a chart in the repository"))
            }
        };
        if !content.is_empty() {
            let archive = BASE64_STANDARD.decode(String::from_iter(content.split_whitespace()));
            archive.map(Self::Archive).map_err(|_| Invalid("chartContent", "expected a .tgz file in base64"))
        } else if let Some(file) = chart.strip_prefix(STATIC_URL) {
            is_below(file)
                .then(|| Self::Static(file.into()))
                .ok_or(Invalid("chart", "the path must stay below /static/"))
        } else if is_http(chart) || chart.starts_with("oci://") {
            Ok(Self::Url(chart.into()))
        } else if is_http(repo) {
            in_repository(repo, chart)
        } else if !repo.is_empty() {
            Err(Invalid("repo", "expected an http or https URL; put an oci:// URL into spec.chart"))
        } else if let Some(chart) = chart.strip_prefix("stable/") {
            in_repository(STABLE_REPOSITORY, chart)
        } else {
            Err(Invalid("chart", "expected an http, https or oci URL, or a name together with spec.repo"))
        }
    }
}

/// The arguments and files for one run of Helm.
#[derive(Default)]
pub struct Inputs {
    /// The names and contents of the files in Helm's working directory.
    pub files: Vec<(String, Vec<u8>)>,
    pub upgrade_flags: Vec<String>,
    pub pull_flags: Vec<String>,
    /// The TLS flags, which are passed to both `helm repo add` and `helm pull`.
    pub tls_flags: Vec<String>,
    pub repository_flags: Vec<String>,
    /// The repository's password, which Helm reads from its standard input.
    pub password: Vec<u8>,
    /// The digests of all inputs whose change triggers an upgrade of the release. Credentials are not included.
    digests: Vec<String>,
}

impl Inputs {
    /// Collects Helm's inputs for a HelmChart. `config` is null if there is no HelmChartConfig.
    pub async fn gather(api: &Api, chart: &Value, config: &Value) -> Result<Self, ChartError> {
        let (spec, namespace) = (&chart["spec"], chart.namespace());
        if spec.text(&["helmVersion"]) == "v2" {
            return Err(Invalid("helmVersion", "Helm 2 is not supported; remove the field"));
        }
        let mut inputs = Self { upgrade_flags: set_flags(spec), ..Self::default() };
        let source = ["chart", "repo", "version", "chartContent"].map(|field| spec.text(&[field]));
        inputs.digests.push(digest(&json!([source, inputs.upgrade_flags]).to_string()));
        inputs.pull_flags.push(format!("--version={}", spec.text(&["version"])));
        let switch = |field: &str, flag: &str| spec.flag(&[field]).then(|| flag.to_owned());
        inputs.upgrade_flags.extend(switch("createNamespace", "--create-namespace"));
        inputs.upgrade_flags.extend(switch("takeOwnership", "--take-ownership"));
        inputs.pull_flags.extend(switch("plainHTTP", "--plain-http"));
        inputs.tls_flags.extend(switch("insecureSkipTLSVerify", "--insecure-skip-tls-verify"));
        inputs.repository_flags.extend(switch("authPassCredentials", "--pass-credentials"));
        inputs.add_values(api, namespace, spec).await?;
        inputs.add_values(api, namespace, &config["spec"]).await?;
        inputs.add_credentials(api, namespace, spec).await?;
        Ok(inputs)
    }

    /// Returns the digest of the Helm arguments and files whose change triggers an upgrade of the release. The digest is stored, so later
    /// versions of Xebec must compute the same value. Otherwise they would upgrade every release.
    pub fn digest(&self) -> String {
        digest(&self.digests.concat())
    }

    async fn add_values(&mut self, api: &Api, namespace: &str, spec: &Value) -> Result<(), ChartError> {
        self.add_values_file(spec.text(&["valuesContent"]).into(), true)?;
        if !spec["values"].is_null() {
            let mut values = spec["values"].clone();
            values.sort_all_objects();
            self.add_values_file(values.to_string().into(), true)?;
        }
        let sources = spec.list(&["valuesSecrets"]);
        if sources.len() > MAX_SOURCES {
            return Err(TooLarge(MAX_MIB, MAX_SOURCES));
        }
        for source in sources {
            let (name, is_optional) = (source.text(&["name"]), source.flag(&["ignoreUpdates"]));
            let secret = get(api, namespace, "secrets", name).await?;
            for key in source.list(&["keys"]).iter().filter_map(Value::as_str) {
                match data(&secret, key) {
                    Some(values) => self.add_values_file(values, !is_optional)?,
                    None if is_optional => {}
                    None => {
                        return Err(Missing("valuesSecrets", format!("the key {key} of the Secret {name}")));
                    }
                }
            }
        }
        Ok(())
    }

    fn add_values_file(&mut self, values: Vec<u8>, is_followed: bool) -> Result<(), ChartError> {
        if values.is_empty() {
            return Ok(());
        }
        self.digests.extend(is_followed.then(|| digest(&String::from_utf8_lossy(&values))));
        let name = format!("values-{}.yaml", self.files.len());
        self.upgrade_flags.push(format!("--values={name}"));
        self.files.push((name, values));
        let bytes: usize = self.files.iter().map(|(_, content)| content.len()).sum();
        if bytes > MAX_MIB << 20 || self.files.len() > MAX_SOURCES {
            Err(TooLarge(MAX_MIB, MAX_SOURCES))
        } else {
            Ok(())
        }
    }

    async fn add_credentials(&mut self, api: &Api, namespace: &str, spec: &Value) -> Result<(), ChartError> {
        let authorities = referenced(api, namespace, "configmaps", spec, "repoCAConfigMap").await?;
        let mut bundle = spec.text(&["repoCA"]).to_owned();
        for (_, pem) in authorities.map(&["data"]).into_iter().flatten() {
            bundle.extend(["\n", pem.as_str().unwrap_or_default()]);
        }
        let auth = referenced(api, namespace, "secrets", spec, "authSecret").await?;
        let files = [
            ("ca-file", (!bundle.is_empty()).then(|| bundle.into_bytes())),
            ("cert-file", data(&auth, "tls.crt")),
            ("key-file", data(&auth, "tls.key")),
        ];
        for (flag, content) in files {
            self.tls_flags.extend(content.is_some().then(|| format!("--{flag}={flag}")));
            self.files.extend(content.map(|content| (flag.to_owned(), content)));
        }
        if let Some((user, password)) = data(&auth, "username").zip(data(&auth, "password")) {
            let user = format!("--username={}", String::from_utf8_lossy(&user).trim_end());
            self.repository_flags.extend([user, "--password-stdin".into()]);
            self.password = password;
        }
        let registry = referenced(api, namespace, "secrets", spec, "dockerRegistrySecret").await?;
        self.files.extend(data(&registry, ".dockerconfigjson").map(|json| (REGISTRY_CONFIG.to_owned(), json)));
        Ok(())
    }
}

/// Reads an object, and returns null if it does not exist.
async fn get(api: &Api, namespace: &str, resource: &str, name: &str) -> Result<Value, ChartError> {
    if name.is_empty() {
        return Ok(Value::Null);
    }
    let path = format!("/api/v1/namespaces/{namespace}/{resource}/{}", escape(name));
    Ok(api.get_json(&path).await?)
}

/// Reads the object that `field` of the spec refers to, and returns null if the field is not set.
async fn referenced(
    api: &Api,
    namespace: &str,
    resource: &str,
    spec: &Value,
    field: &'static str,
) -> Result<Value, ChartError> {
    let name = spec.text(&[field, "name"]);
    match get(api, namespace, resource, name).await? {
        Value::Null if !name.is_empty() => Err(Missing(field, format!("{resource}/{name}"))),
        object => Ok(object),
    }
}

fn data(secret: &Value, key: &str) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(secret["data"][key].as_str()?).ok()
}

/// Converts `spec.set` to Helm's flags. As in k3s, a string stays a string unless it is `true`, `false` or `null`, and its commas do not
/// separate settings.
fn set_flags(spec: &Value) -> Vec<String> {
    let mut settings = Vec::from_iter(spec.map(&["set"]).into_iter().flatten());
    settings.sort_by_key(|(key, _)| *key);
    let flags = settings.into_iter().map(|(key, value)| match value.as_str() {
        None => format!("--set={key}={value}"),
        Some(word) if ["true", "false", "null"].contains(&word.to_lowercase().as_str()) => {
            format!("--set={key}={word}")
        }
        Some(text) => {
            let (mut flag, mut is_escaped) = (format!("--set-string={key}="), false);
            for c in text.chars() {
                flag.extend((c == ',' && !is_escaped).then_some('\\'));
                flag.push(c);
                is_escaped = c == '\\' && !is_escaped;
            }
            flag
        }
    });
    flags.collect()
}

/// Returns the timeout for each hook of the chart.
pub fn timeout(chart: &Value) -> Result<Duration, ChartError> {
    let text = chart.text(&["spec", "timeout"]);
    if text.is_empty() {
        return Ok(DEFAULT_TIMEOUT);
    }
    let time = component_helpers::parse_duration(text).ok().and_then(|time| Duration::try_from(time).ok());
    time.filter(|time| *time <= MAX_TIMEOUT).ok_or(Invalid("timeout", "expected a time such as 10m, at most 1h"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn helm_chart_source_cannot_name_a_local_file_or_a_command_line_flag() {
        for path in ["/etc/chart", "../tls", "a/../../tls", "./a", ""] {
            for spec in [
                json!({"chart": path}),
                json!({"chart": format!("file://{path}")}),
                json!({"chart": format!("--values={path}")}),
                json!({"chart": format!("stable/{path}")}),
                json!({"chart": format!("{STATIC_URL}{path}")}),
                json!({"chart": path, "repo": "https://charts.example"}),
                json!({"chart": "a", "repo": path}),
            ] {
                assert!(Source::of(&spec).is_err(), "{spec}");
            }
        }
        let wrapped = json!({"chart": "ignored", "chartContent": "YW\nJj\n"});
        assert_eq!(Source::of(&wrapped).unwrap(), Source::Archive(b"abc".into()));
    }

    #[test]
    fn helm_set_flags_preserve_the_types_of_values_and_the_commas_in_them() {
        let spec = json!({"set": {"d": r"a,b\,c\\,d", "a": 1, "b": "1", "c": "True"}});
        let expected = ["--set=a=1", "--set-string=b=1", "--set=c=True", r"--set-string=d=a\,b\,c\\\,d"];
        assert_eq!(set_flags(&spec), expected);
    }
}
