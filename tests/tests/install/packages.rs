//! The packages of the binary under test, or those of `make package` in the folder that `XEBEC_PACKAGES` names.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tests::{binary, contains, kubectls, repository, run};

pub struct Packages(PathBuf);

impl Packages {
    pub fn get(scratch: &Path) -> Result<Self> {
        if let Some(folder) = std::env::var_os("XEBEC_PACKAGES") {
            return Ok(Self(folder.into()));
        }
        let (stripped, out) = (scratch.join("stripped"), scratch.join("dist"));
        run(
            Command::new("strip")
                .arg(binary()?)
                .arg("-o")
                .arg(&stripped),
            "",
        )?
        .ok()?;
        let mut command = Command::new(repository().join("packaging/package.sh"));
        command
            .env("BINARY", stripped)
            .env("OUT", &out)
            .env("LEVEL", "1");
        command.env("KUBECTL", kubectls().pop().context("no kubectl")?);
        run(&mut command, "")?.ok()?;
        Ok(Self(out))
    }

    fn shell(&self, script: &str) -> Result<String> {
        run(
            Command::new("sh")
                .args(["-ec", script])
                .current_dir(&self.0),
            "",
        )?
        .ok()
    }

    /// The one that a pattern of the shell matches.
    pub fn file(&self, pattern: &str) -> Result<PathBuf> {
        Ok(self.0.join(self.shell(&format!("ls {pattern}"))?.trim()))
    }

    pub fn are_whole(&self) -> Result<()> {
        self.shell("sha256sum --check SHA256SUMS")?;
        for list in [
            "tar -tf *.tar.gz",
            "dpkg-deb --contents *.deb",
            "rpm --query --list --package *.rpm",
        ] {
            let files = self.shell(list)?;
            for file in [
                "bin/xebec",
                "xebec-agent.service",
                "man1/xebec-upgrade.1.gz",
                "completions/xebec",
                "hello.yaml",
            ] {
                contains(&files, file)?;
            }
        }
        let sbom: Value = serde_json::from_str(&self.shell("cat *.cdx.json")?)?;
        let has = |name| {
            sbom["components"]
                .as_array()
                .into_iter()
                .flatten()
                .any(|part| part["name"] == name)
        };
        ensure!(has("openraft") && has("librocksdb-sys") && !has("proptest"));
        Ok(())
    }
}
