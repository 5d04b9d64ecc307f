//! The GitOps part of the reference cluster test. Argo CD deploys a sample web shop from a git repository that is served outside the
//! cluster, and Traefik serves the shop.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use tests::{Background, Curl, contains, eventually, run};

use super::TIMEOUT;
use super::programs::{apply, manifest};
use super::site::Site;

pub struct Repository {
    folder: PathBuf,
    _daemon: Background,
}

impl Repository {
    /// Serves a new Git repository with `git daemon`, and installs Argo CD with an Application that deploys from it.
    pub fn start(site: &Site) -> Result<Self> {
        let (base, address) = (site.directory.path(), site.network.address(1));
        let mut daemon = Command::new("git");
        daemon.args(["daemon", "--export-all", &format!("--listen={address}")]);
        daemon.arg(format!("--base-path={}", base.display()));
        let repository = Self { folder: base.join("shop"), _daemon: Background::start(&mut daemon)? };
        std::fs::create_dir(&repository.folder)?;
        repository.git("init --initial-branch=main")?;
        repository.commit(0)?;
        let url = format!("git://{address}/shop");
        apply(site, &manifest("argocd.yaml")?.replace("$REPOSITORY", &url))?;
        Ok(repository)
    }

    /// Commits a new `revision` of the test application's web page to the Git repository, and waits until Argo CD has deployed it and the
    /// application `shop` serves it.
    pub fn deploy(&self, site: &Site, revision: u32) -> Result<()> {
        self.commit(revision)?;
        eventually("Argo CD deploys the commit", TIMEOUT, || {
            // What the webhook of a git server causes.
            let refresh = "--overwrite application/shop argocd.argoproj.io/refresh=normal";
            site.kubectl.run(&format!("annotate -n argocd {refresh}"))?;
            let status = "get -n argocd application/shop -o jsonpath={.status.conditions}";
            let status = site.kubectl.run(status)?;
            let page = ingress_address(site).and_then(page).context(status.clone())?;
            contains(&page, &format!("<{revision}>")).context(status)
        })
    }

    fn commit(&self, revision: u32) -> Result<()> {
        let objects = manifest("shop.yaml")?.replace("$REVISION", &revision.to_string());
        std::fs::write(self.folder.join("shop.yaml"), objects)?;
        self.git("add .")?;
        self.git("-c user.name=test -c user.email=test@example.com commit --message=Change")
    }

    fn git(&self, arguments: &str) -> Result<()> {
        let mut git = Command::new("git");
        git.env("GIT_CONFIG_GLOBAL", "/dev/null");
        git.current_dir(&self.folder).args(arguments.split(' '));
        run(&mut git, "")?.ok().map(drop)
    }
}

pub fn ingress_address(site: &Site) -> Result<Ipv4Addr> {
    let address = "get -n shop ingress/shop -o jsonpath={.status.loadBalancer.ingress[0].ip}";
    Ok(site.kubectl.run(address)?.parse()?)
}

pub fn page(ingress: Ipv4Addr) -> Result<String> {
    Curl::new(format!("http://{ingress}/")).timeout_seconds(10).header("Host", "shop.example").ok()
}
