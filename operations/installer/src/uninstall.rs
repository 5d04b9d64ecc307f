//! `xebec uninstall`: undoes `xebec install`. The configuration is removed last, so that a run that was interrupted can be repeated.
//!
//! Upstream: `cmd/kubeadm/app/cmd/reset.go`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use admin::cluster::{ClusterAccess, SHARED};
use admin::member::{Member, Members};
use admin::{kubeconfig, member, poll};
use anyhow::{Context, Result, bail, ensure};
use file_util::atomic_file;
use machine::data_disk::{DataDisk, Missing};
use machine::service::{self, CONFIG_DIR, LOCAL, OPT, PACKAGED, Service};
use masters::data_dir::DATA_DIR;

use crate::{halt, purge};

const LEAVE_TIMEOUT: Duration = Duration::from_secs(20);

pub async fn run(purge: bool) -> Result<()> {
    ensure!(machine::is_root(), "uninstalling needs root: use sudo");
    let services: Vec<_> = Service::configured().collect();
    if services.is_empty() {
        println!("No Xebec service is installed on this machine.");
        if purge {
            purge_remains(Path::new(DATA_DIR)).await?;
        }
    }
    for service in services {
        remove(service, purge).await?;
    }
    Ok(())
}

/// Deletes the data that has outlived its configuration, as after `apt-get purge`. The next installation would bring that cluster back.
async fn purge_remains(data_dir: &Path) -> Result<()> {
    if Service::ALL.iter().any(|service| data_dir.join(service.role).exists()) {
        halt::run(data_dir, true).await?;
        kubeconfig::root::remove(&ClusterAccess::at(data_dir).path())?;
        let _ = std::fs::remove_dir(data_dir);
        println!("The data in {} was removed.", data_dir.display());
    }
    Ok(())
}

async fn remove(service: Service, purge: bool) -> Result<()> {
    let (name, config) = (service.name(), service.config_file());
    // A mistake in the configuration must not keep the service on the machine.
    let data_dir = service.data_dir().or_else(|error| service.recorded_data_dir().ok_or(error))?;
    let init = service.init();
    if purge && let Err(missing) = DataDisk::new(service, Some(&config), &data_dir).check() {
        if let Missing::Elsewhere { former, .. } = &missing {
            let former = former.display();
            bail!(
                "nothing was removed, because {missing}: move it back, or delete it with `xebec halt --purge --data-dir {former}`"
            );
        }
        eprintln!("warning: {missing}. Data in another directory, or on a disk that is not mounted, is not deleted.");
    }
    if purge {
        confirm_and_leave(service, &data_dir).await?;
    }
    init.uninstall()?;
    halt::without_asking(&data_dir, purge).await?;
    machine::k3s_guard::remove(purge)?;
    let mut files = Vec::from([PACKAGED, LOCAL, OPT].map(|program| PathBuf::from(format!("{program}.previous"))));
    if purge {
        kubeconfig::root::remove(&ClusterAccess::at(&data_dir).path())?;
        files.extend(Service::ALL.map(Service::previous_config_file));
        files.extend([
            service.data_dir_record(),
            service.environment_file(),
            service.sources_file(),
            service.unfinished_file(),
            config,
            SHARED.into(),
            service::OFFLINE_KEY.into(),
            LOCAL.into(),
            OPT.into(),
        ]);
    }
    files.iter().filter(|file| !service::is_read_only(file)).try_for_each(|file| atomic_file::remove(file))?;
    if purge {
        // Only empty ones go.
        let _ = [Path::new(CONFIG_DIR), &data_dir].map(std::fs::remove_dir);
        let forget = match service {
            Service::WITNESS => "xebec member remove",
            _ => "kubectl delete node",
        };
        println!("{name} and its data were removed. If the cluster still exists, run: {forget} NAME");
        if let Some(folder) = machine::k3s_guard::data_dir() {
            eprintln!(
                "warning: {} is k3s', and is kept with its keys and volumes; its uninstall script deletes them",
                folder.display()
            );
        }
    } else {
        println!(
            "{name} and its pods are stopped. {CONFIG_DIR} and {} are kept: `xebec install {}` reuses them, `xebec uninstall \
             --purge` deletes them.",
            data_dir.display(),
            service.role
        );
    }
    if service != Service::WITNESS {
        println!(
            "If a CNI provider such as Cilium ran here, reboot: its devices, rules and eBPF programs are still in place."
        );
    }
    Ok(())
}

/// Asks before a purge, and takes a running master out of its cluster.
async fn confirm_and_leave(service: Service, data_dir: &Path) -> Result<()> {
    let init = service.init();
    if service != Service::SERVER || init.pid().is_none() {
        let has_peers = !masters::MasterDirectory::read(&data_dir.join("server")).peers().is_empty();
        if has_peers {
            eprintln!(
                "warning: this master is stopped, so it cannot leave its cluster. If it is still a member, run `xebec member remove \
                 NAME` on another master. That needs a majority: if the others have none, start this master before the purge."
            );
        }
        return purge::confirm(data_dir, has_peers);
    }
    let unchanged = || {
        let stop = init.command("stop");
        format!(
            "nothing was removed, since this master could not leave its cluster (to uninstall anyway, first run: {stop})"
        )
    };
    let masters = list_masters(data_dir).await.with_context(unchanged)?;
    purge::confirm(data_dir, has_other_masters(&masters))?;
    if has_other_masters(&masters) {
        leave_cluster(data_dir, &masters).await.with_context(unchanged)?;
    }
    Ok(())
}

async fn list_masters(data_dir: &Path) -> Result<Members> {
    let client = ClusterAccess::at(data_dir).client().await?;
    poll::until(Duration::ZERO, async || member::list(&client).await).await
}

fn has_other_masters(masters: &Members) -> bool {
    masters.members.iter().any(|master| master.id != masters.own.id && master.votes && !master.witness)
}

/// Returns the witness if it is down, and this master's leaving would leave it with a single master.
fn blocking_witness(masters: &Members) -> Option<&Member> {
    let has_two_masters = masters.members.iter().filter(|member| member.votes && !member.witness).count() == 2;
    masters.members.iter().find(|member| has_two_masters && member.witness && member.problems.is_none())
}

/// Removes this master from the cluster, because the other masters would otherwise count on its vote.
async fn leave_cluster(data_dir: &Path, masters: &Members) -> Result<()> {
    let cluster = ClusterAccess::at(data_dir);
    let own = &masters.own.id;
    // This one ends when it is removed, so another one is asked.
    let mut others = masters.members.iter().filter(|master| master.id != *own);
    let other = others.find_map(|master| master.api_url.as_deref());
    let other = cluster.client_of(other.context("no other master is running")?).await?;
    let remove = async |id: &str| {
        poll::until(LEAVE_TIMEOUT, async || {
            if member::list(&other).await?.members.iter().any(|member| member.id == id) {
                member::remove(&other, id).await?;
            }
            Ok(())
        })
        .await
    };
    if let Some(witness) = blocking_witness(masters) {
        remove(&witness.id).await?;
        println!(
            "The witness {} was removed, because it is down, and the last master would have no quorum.",
            witness.name
        );
    }
    remove(own).await?;
    println!("This master has left its cluster.");
    Ok(())
}
