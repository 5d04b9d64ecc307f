//! `xebec convert-data`: changes the format of a stopped member's datastore.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result};
use masters::version::{self, Version};
use nix::unistd::{Gid, Uid, setgid, setgroups, setuid};

use crate::cli::convert_data::{ConvertDataArgs, Release};

/// Where a master, a witness and `xebec store` keep the datastore within their data directory.
const STORES: [&str; 3] = ["server/store", "witness/store", ""];

pub fn run(args: &ConvertDataArgs) -> Result<()> {
    let store =
        STORES.map(|below| args.data_dir.join(below)).into_iter().find(|store| store.join("store.json").exists());
    let store = store.with_context(|| {
        format!(
            "{} has no datastore: give the --data-dir of a master, a witness or `xebec store`",
            args.data_dir.display()
        )
    })?;
    become_owner_of(&store.join("store.json"))?;
    let converted = match args.to {
        Release::Previous => {
            version::check_saved_kubernetes(&args.data_dir, &Version::new(0, 4, 0)).context("nothing was converted")?;
            raft_store::downgrade_data(&store)
        }
        Release::Current => raft_store::upgrade_data(&store),
    };
    let (store, user) = (store.display(), Uid::effective());
    if converted.with_context(|| format!("cannot convert {store} as user {user}"))? {
        println!("Converted {store}.");
    } else {
        println!("{store} has that format already.");
    }
    Ok(())
}

/// Changes from root to the user who owns `file`. A service that runs as that user could not open what root has written.
fn become_owner_of(file: &Path) -> Result<()> {
    let found = file.metadata();
    let found = found.with_context(|| format!("cannot read {}", file.display()))?;
    let (user, group) = (Uid::from_raw(found.uid()), Gid::from_raw(found.gid()));
    if user.is_root() || !Uid::effective().is_root() {
        return Ok(());
    }
    setgroups(&[group])
        .and_then(|()| setgid(group))
        .and_then(|()| setuid(user))
        .with_context(|| format!("cannot run as user {user}, who owns {}", file.display()))
}
