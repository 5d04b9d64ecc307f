//! `xebec cluster settings` and `xebec cluster promote`, through the API of a running master.

use admin::cluster::ClusterAccess;
use anyhow::{Context, Result, bail};
use comfy_table::Table;
use comfy_table::presets::NOTHING;
use http::Request;
use masters::settings::{Change, Listing, PATH};

use crate::cli::Output;
use crate::cli::recovery::SettingsArgs;

pub async fn run(args: SettingsArgs) -> Result<()> {
    let change = Change { set: args.set.into_iter().collect(), unset: args.unset.into_iter().collect() };
    let request = if change.set.is_empty() && change.unset.is_empty() {
        Request::get(PATH).body(Vec::new())?
    } else {
        Request::post(PATH).body(serde_json::to_vec(&change)?)?
    };
    let listing = ask(&args.cluster.access(), request).await?;
    match args.output {
        Output::Json => println!("{}", serde_json::to_string_pretty(&listing)?),
        Output::Text => print(&listing),
    }
    Ok(())
}

pub async fn promote(cluster: &ClusterAccess) -> Result<()> {
    ask(cluster, Request::post(format!("{PATH}/promote")).body(Vec::new())?).await.map(drop)
}

async fn ask(cluster: &ClusterAccess, request: Request<Vec<u8>>) -> Result<Listing> {
    match cluster.client().await?.request(request).await {
        Err(error) if node::is_unavailable(&error) => bail!(error),
        Err(kube::Error::Api(status)) => bail!("{}", status.message),
        response => response.context("the API does not respond"),
    }
}

fn print(listing: &Listing) {
    let mut table = Table::new();
    table.load_preset(NOTHING).set_header(["SETTING", "VALUE", "ORIGIN"]);
    for setting in &listing.settings {
        let value = Some(setting.value.as_str()).filter(|value| !value.is_empty());
        table.add_row([&setting.name, value.unwrap_or("<none>"), &setting.origin]);
    }
    println!("{}", table.trim_fmt());
    for setting in &listing.settings {
        for (master, value) in &setting.ignored_flags {
            println!("The flag --{}={value} of {master} has no effect.", setting.name);
        }
    }
    if listing.copy {
        println!("This cluster is a copy. If the original is lost, run `xebec cluster promote`.");
    }
}
