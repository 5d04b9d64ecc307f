//! `xebec convert-data`: changes the format of a stopped member's datastore.

use anyhow::{Context, Result};

use crate::cli::convert_data::{ConvertDataArgs, Release};

/// Where a master, a witness and `xebec store` keep the datastore within their data directory.
const STORES: [&str; 3] = ["server/store", "witness/store", ""];

pub fn run(args: &ConvertDataArgs) -> Result<()> {
    let store = STORES
        .map(|below| args.data_dir.join(below))
        .into_iter()
        .find(|store| store.join("store.json").exists());
    let store = store.with_context(|| {
        format!(
            "{} has no datastore: give the --data-dir of a master, a witness or `xebec store`",
            args.data_dir.display()
        )
    })?;
    let converted = match args.to {
        Release::Previous => raft_store::downgrade_data(&store),
        Release::Current => raft_store::upgrade_data(&store),
    };
    let store = store.display();
    if converted.with_context(|| format!("cannot convert {store}"))? {
        println!("Converted {store}.");
    } else {
        println!("{store} has that format already.");
    }
    Ok(())
}
