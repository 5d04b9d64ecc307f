//! The real applications that run in the reference cluster test: their images, their installation, and the check that each of them still
//! works.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use tests::{cache, contains, eventually, from_conda, repository, run};

use super::gitops::Repository;
use super::site::{DATABASE_ADDRESS, ECHO_ADDRESS, MASTERS, Site, WORKER};
use super::{Settings, TIMEOUT, monitoring};

pub const DATABASE_NAMESPACE: &str = "database";
pub const DATABASE_NODE: &str = MASTERS[1];

pub struct Programs {
    repository: Repository,
    /// The number of changes that the test has deployed through Argo CD and Helm so far.
    revision: u32,
}

impl Programs {
    pub fn install(site: &Site, settings: &Settings) -> Result<Self> {
        let echo = site.network.address(ECHO_ADDRESS).to_string();
        apply(site, &manifest("echo.yaml")?.replace("$ADDRESS", &echo))?;
        monitoring::install(site)?;
        let repository = Repository::start(site)?;
        release_database(site, 0)?;
        for file in further(settings, "yaml")? {
            let objects = std::fs::read_to_string(&file)?;
            apply(site, &objects).with_context(|| file.display().to_string())?;
        }
        Ok(Self { repository, revision: 0 })
    }

    /// Checks that the applications in the reference cluster test still work. Argo CD and Helm must each deploy a change, all Prometheus
    /// targets must be up, and no unexpected alert may fire.
    pub fn work(&mut self, site: &Site) -> Result<()> {
        self.revision += 1;
        self.repository.deploy(site, self.revision)?;
        release_database(site, self.revision)?;
        eventually("PostgreSQL's pod sees Helm's change", TIMEOUT, || {
            let read = format!("exec -n {DATABASE_NAMESPACE} postgresql-0 -- cat /release/revision");
            contains(&site.kubectl.run(&read)?, &format!("<{}>", self.revision))
        })?;
        eventually("all targets are up, and no alert fires", TIMEOUT, || monitoring::is_quiet(site))
    }
}

/// Returns the paths of the image archives that the node on `machine` imports.
pub fn images(machine: &str, settings: &Settings) -> Result<Vec<PathBuf>> {
    let mut names = vec!["reference/socat", "reference/node-exporter"];
    match machine {
        DATABASE_NODE => names.push("reference/postgresql"),
        WORKER => names.extend([
            "reference/alertmanager",
            "reference/argocd",
            "reference/prometheus",
            "reference/redis",
            "traefik/image",
        ]),
        _ => {}
    }
    let cache = cache().context("no cache directory")?;
    let own = names.iter().map(|name| cache.join(format!("{name}.tar")));
    Ok(own.chain(further(settings, "tar")?).collect())
}

/// Returns the files with this `extension` in the optional folder `settings.further_programs`, sorted by name. That folder holds the image
/// archives and manifests of additional programs to run in the test cluster.
fn further(settings: &Settings, extension: &str) -> Result<Vec<PathBuf>> {
    let Some(folder) = &settings.further_programs else {
        return Ok(Vec::new());
    };
    let mut files = Vec::new();
    for entry in std::fs::read_dir(folder).with_context(|| folder.display().to_string())? {
        files.push(entry?.path());
    }
    files.retain(|file| file.extension().is_some_and(|has| has == extension));
    files.sort();
    Ok(files)
}

fn manifest_path(name: impl AsRef<Path>) -> PathBuf {
    let folder = repository().join("tests/tests/system/reference/manifests");
    folder.join(name)
}

pub fn manifest(name: &str) -> Result<String> {
    Ok(std::fs::read_to_string(manifest_path(name))?)
}

/// Applies `objects`, and retries until the CRDs and webhooks that they need are ready.
pub fn apply(site: &Site, objects: &str) -> Result<()> {
    eventually("the objects are applied", TIMEOUT, || {
        let applied = site.kubectl.run_with("apply --server-side -f -", objects);
        applied.map(drop)
    })
}

/// Returns a command for a program that was installed from conda-forge.
pub fn tool(name: &str) -> Result<Command> {
    let folder = from_conda().with_context(|| format!("no {name}: run scripts/setup-slow-tests.sh"))?;
    Ok(Command::new(folder.join("bin").join(name)))
}

fn release_database(site: &Site, revision: u32) -> Result<()> {
    let address = site.network.address(DATABASE_ADDRESS);
    let mut helm = tool("helm")?;
    helm.env("KUBECONFIG", site.kubectl.kubeconfig())
        .args(["upgrade", "--install", "--create-namespace", "postgresql"])
        .arg(manifest_path("database"))
        .args(["--namespace", DATABASE_NAMESPACE, "--set"])
        .arg(format!("address={address},node={DATABASE_NODE},revision={revision}"));
    run(&mut helm, "")?.ok().map(drop).context("helm upgrade")
}
