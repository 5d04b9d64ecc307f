//! The command `xebec completion`, which prints a shell completion script. The script first calls `xebec complete` to complete names from
//! the cluster, and otherwise uses clap's completion of commands and flags.

mod wanted;

use std::time::Duration;

use admin::member;
use anyhow::{Context, Result, bail};
use clap::CommandFactory;
use clap_complete::Shell;
use http::Request;
use http::header::ACCEPT;
use kube::Client;
use serde_json::Value;

use super::ExitStatus;
use crate::cli::Cli;
use wanted::{Question, Wanted};

/// The timeout for fetching completions from the cluster, during which the user's shell is blocked.
const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_NAMES: usize = 2000;
const METADATA_ONLY: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
const DISCOVERY: &str = "application/json;as=APIGroupDiscoveryList;g=apidiscovery.k8s.io;v=v2";

/// The first line of the completion function in clap's scripts for bash and zsh.
const FUNCTION: &str = "_xebec() {\n";
const BASH: &str = r#"    local names
    if names=$(xebec complete -- "${COMP_WORDS[@]:1:COMP_CWORD}" 2>/dev/null); then
        mapfile -t COMPREPLY < <(printf %s "$names")
        compopt +o default +o bashdefault 2>/dev/null
        return 0
    fi
"#;
const ZSH: &str = r#"    local names
    if names=$(xebec complete -- "${(@)words[2,CURRENT]}" 2>/dev/null); then
        compset -P '--*='
        compadd -- ${(f)names}
        return
    fi
"#;
const FISH: &str = r#"function __xebec_names
    set -l words (commandline -opc)
    set -l word (commandline -ct)
    xebec complete -- $words[2..] "$word" 2>/dev/null
end
complete -c xebec -n '__xebec_names >/dev/null' -f -a '(__xebec_names)'
complete -c xebec -n '__xebec_names >/dev/null' -s n -l namespace -x -a '(__xebec_names)'
"#;

pub fn script(shell: Shell) -> Result<()> {
    // clap would offer the hidden commands too.
    let all = Cli::command();
    let shown = all.get_subcommands().filter(|one| !one.is_hide_set());
    let root = clap::Command::new("xebec").version(env!("CARGO_PKG_VERSION"));
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut root.subcommands(shown.cloned()), "xebec", &mut script);
    let script = String::from_utf8(script)?;
    let script = match shell {
        Shell::Bash => script.replacen(FUNCTION, &[FUNCTION, BASH].concat(), 1),
        Shell::Zsh => script.replacen(FUNCTION, &[FUNCTION, ZSH].concat(), 1),
        Shell::Fish => script + FISH,
        _ => script,
    };
    print!("{script}");
    Ok(())
}

/// Prints the names from the cluster that complete the last of the `words`. It fails only if no name from the cluster is expected at that
/// position. If the cluster is unreachable, it succeeds without output, so that the shell does not offer file names instead.
pub async fn names(words: &[String]) -> Result<()> {
    let Some(question) = Question::of(words) else {
        bail!(ExitStatus(1));
    };
    let found = tokio::time::timeout(TIMEOUT, candidates(&question)).await;
    let found = found.into_iter().flatten().flatten();
    // A shell puts these on the command line, and the names of some kinds may have any character.
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._:/@".contains(c);
    for name in found.filter(|name| name.starts_with(&question.begun) && name.chars().all(is_plain)) {
        println!("{name}");
    }
    Ok(())
}

async fn candidates(question: &Question) -> Result<Vec<String>> {
    let client = question.cluster.client().await?;
    Ok(match &question.wanted {
        Wanted::Namespace => list(&client, "/api/v1/namespaces").await?,
        Wanted::Master => {
            let members = member::list(&client).await?.members;
            members.into_iter().map(|member| member.name).collect()
        }
        Wanted::Type => types(&client).await?.into_iter().map(|one| one.plural).collect(),
        Wanted::Object { of, prefix } => {
            let mut all = types(&client).await?.into_iter();
            let found = all.find(|one| one.names.contains(&of.to_lowercase()));
            let Type { path, plural, is_namespaced, .. } = found.context("no such type")?;
            let namespace = question.namespace.as_deref().unwrap_or(client.default_namespace());
            let path = if is_namespaced {
                format!("{path}/namespaces/{namespace}/{plural}")
            } else {
                format!("{path}/{plural}")
            };
            let names = list(&client, &path).await?.into_iter();
            names.map(|name| format!("{prefix}{name}")).collect()
        }
    })
}

/// An API resource type, as discovery reports it, for shell completion.
struct Type {
    /// The API path of the resource's group and version.
    path: String,
    plural: String,
    /// All names that kubectl accepts for the resource.
    names: Vec<String>,
    is_namespaced: bool,
}

async fn types(client: &Client) -> Result<Vec<Type>> {
    let mut all = Vec::new();
    for root in ["/api", "/apis"] {
        for group in items(&get(client, root, DISCOVERY).await?["items"]) {
            // The preferred version comes first.
            let (name, version) = (text(&group["metadata"]["name"]), &group["versions"][0]);
            let path = format!("{root}/{name}/{}", text(&version["version"])).replace("//", "/");
            all.extend(items(&version["resources"]).map(|resource| {
                let plural = text(&resource["resource"]);
                let mut names = Vec::from_iter(items(&resource["shortNames"]).map(text));
                names.extend([plural.clone(), text(&resource["singularResource"]), format!("{plural}.{name}")]);
                let is_namespaced = resource["scope"] == "Namespaced";
                Type { path: path.clone(), plural, names, is_namespaced }
            }));
        }
    }
    Ok(all)
}

async fn list(client: &Client, path: &str) -> Result<Vec<String>> {
    let list = get(client, &format!("{path}?limit={MAX_NAMES}"), METADATA_ONLY).await?;
    Ok(items(&list["items"]).map(|item| text(&item["metadata"]["name"])).collect())
}

async fn get(client: &Client, path: &str, accept: &str) -> Result<Value> {
    let request = Request::get(path).header(ACCEPT, accept).body(Vec::new())?;
    Ok(client.request(request).await?)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
