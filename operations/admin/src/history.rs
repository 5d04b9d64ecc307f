//! `xebec history`: lists or purges the journal's changes.

mod output;
pub mod undo;

use anyhow::{Result, anyhow};
use history::api::{CHANGES, ChangeList, Purged, Query};
use http::header::USER_AGENT;
use http::{Method, Request};
use kube::Client;
use serde::de::DeserializeOwned;

use crate::Output;
use crate::cluster::ClusterAccess;
use crate::prompt::confirm;

pub struct Options {
    pub cluster: ClusterAccess,
    /// The query that selects the entries of the change journal to list or purge.
    pub query: Query,
    /// The namespace whose changes are listed or purged; `None` means the namespace of the kubeconfig's context.
    pub namespace: Option<String>,
    pub all_namespaces: bool,
    /// The number of changes to show; 0 shows all.
    pub limit: usize,
    pub diff: bool,
    pub show_secrets: bool,
    pub output: Output,
    /// Whether `xebec history` deletes the selected entries from the change journal instead of listing them.
    pub purge: bool,
    /// Whether to purge without asking for confirmation.
    pub yes: bool,
}

pub async fn run(args: Options) -> Result<()> {
    let mut query = Query { show_secrets: args.show_secrets, ..args.query };
    let client = args.cluster.client().await?;
    let namespace = args.namespace.as_deref().unwrap_or(client.default_namespace());
    let namespace = (!args.all_namespaces).then_some(namespace);
    if args.purge {
        return purge(&client, namespace, query, args.yes).await;
    }
    let is_named = query.objects.iter().any(|object| object.name.is_some());
    query.diff = args.diff || args.show_secrets || is_named || !query.changes.is_empty();
    let limit = if args.limit == 0 { usize::MAX } else { args.limit };
    let mut list = ChangeList { more: true, ..ChangeList::default() };
    while list.more && list.items.len() < limit {
        query.limit = Some((limit - list.items.len()).min(i32::MAX as usize));
        query.before = list.items.last().map(|change| change.id);
        let page: ChangeList = send(&client, Method::GET, query.url(namespace, CHANGES)).await.map_err(explained)?;
        list.items.extend(page.items);
        (list.more, list.paused) = (page.more, page.paused);
    }
    if let Some(why) = &list.paused {
        eprintln!("warning: changes are not recorded now: {why}");
    }
    match (args.output, namespace) {
        (Output::Json, _) => output::print(&serde_json::to_string_pretty(&list)?),
        (_, Some(namespace)) if list.items.is_empty() => {
            eprintln!("No changes found in namespace {namespace}; -A searches the whole cluster.")
        }
        (_, None) if list.items.is_empty() => eprintln!("No changes found."),
        _ if query.diff => output::print(&Vec::from_iter(list.items.iter().map(output::with_diff)).join("\n\n")),
        _ => output::print(&output::changes(&list.items, namespace.is_none())),
    }
    if list.more && args.output == Output::Text {
        eprintln!("There are older changes; --limit 0 shows all.");
    }
    Ok(())
}

async fn purge(client: &Client, namespace: Option<&str>, query: Query, is_confirmed: bool) -> Result<()> {
    let purge = async |dry_run| {
        let url = Query { dry_run, ..query.clone() }.url(namespace, CHANGES);
        let purged: Purged = send(client, Method::DELETE, url).await.map_err(explained)?;
        anyhow::Ok(output::counted(purged.changes, "change"))
    };
    if !is_confirmed {
        confirm(&format!("Purge {} for good?", purge(true).await?))?;
    }
    println!("Purged {}. Existing snapshots and backups are not changed.", purge(false).await?);
    Ok(())
}

async fn send<T: DeserializeOwned>(client: &Client, method: Method, url: String) -> kube::Result<T> {
    let request =
        Request::builder().method(method).uri(url).header(USER_AGENT, concat!("xebec/", env!("CARGO_PKG_VERSION")));
    client.request(request.body(Vec::new()).map_err(kube::Error::HttpError)?).await
}

/// Converts a failed request to an error for the user. If the master is unavailable, the error stays a `kube::Error`, so that
/// [`crate::errors::advice`] can recognize it.
fn explained(error: kube::Error) -> anyhow::Error {
    let is_unavailable = node::is_unavailable(&error);
    match error {
        kube::Error::Api(mut status) if is_unavailable => {
            status.message = output::printable(&status.message);
            kube::Error::Api(status).into()
        }
        kube::Error::Api(status) => anyhow!("{}", output::printable(&status.message)),
        error => anyhow!(error).context("the API does not respond"),
    }
}
