//! A temporary directory in which a test builds a small repository around the real scripts, and runs them.

use std::path::PathBuf;
use std::process::{Command, Output};

use crate::root;

pub(crate) struct Repository(PathBuf);

impl Repository {
    /// Creates the directory, and runs the script `setup` in it. Scripts find the real repository in `$SOURCES`.
    pub(crate) fn new(name: &str, setup: &str) -> Self {
        let repository = Self(std::env::temp_dir().join(format!("xebec-tidy-{name}-{}", std::process::id())));
        std::fs::create_dir(&repository.0).expect("a temporary directory");
        repository.succeeds(setup);
        repository
    }

    pub(crate) fn run(&self, script: &str) -> Output {
        let mut bash = Command::new("bash");
        // `make test-all` and `make release` run these tests, with variables of their own.
        let inherited = ["PATH", "RUSTUP_HOME", "RUSTUP_TOOLCHAIN"];
        bash.env_clear().envs(std::env::vars_os().filter(|(name, _)| inherited.iter().any(|kept| name == kept)));
        bash.env("SOURCES", root()).env("HOME", &self.0).envs([("CRICTL", "none"), ("XEBEC_TEST_DATA", "none")]);
        bash.current_dir(&self.0).args(["-ec", script]).output().expect("bash runs")
    }

    pub(crate) fn succeeds(&self, script: &str) -> Output {
        let output = self.run(script);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        output
    }
}

impl Drop for Repository {
    fn drop(&mut self) {
        std::fs::remove_dir_all(&self.0).expect("the temporary directory is removed");
    }
}
