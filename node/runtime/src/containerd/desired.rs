//! The desired containerd configuration: Xebec's own, `registries.yaml` and the drop-in files together.
//!
//! Invalid parts of the operator's files are left out and reported, so that they cannot keep containerd from starting.

use std::collections::BTreeSet;

use toml::Table;

use super::config::{CRI_PLUGIN, MachineFacts, Plugins, table_at};
use super::drop_ins::DropIn;
use super::fingerprint::Fingerprint;
use super::registries::Registries;
use super::{Containerd, ContainerdError, config, drop_ins, handlers, programs, registries};

pub(super) struct Desired {
    pub(super) facts: MachineFacts,
    pub(super) config: Table,
    pub(super) handlers: BTreeSet<String>,
    /// The last drop-in file that is merged into `config`.
    pub(super) last_drop_in: Option<DropIn>,
    pub(super) fingerprint: Fingerprint,
}

impl Containerd {
    /// Builds containerd's desired configuration. It also writes the `hosts.toml` files, which take effect without a restart, and updates
    /// the health checks that report problems in the administrator's drop-in files and `registries.yaml`.
    pub(super) fn desired(&self) -> Result<Desired, ContainerdError> {
        let (paths, options) = (&self.paths, &self.options);
        let facts = config::machine_facts(paths)?;
        let mut config = config::base(paths, &facts, options, &self.snapshotter);
        handlers::set_cgroup_driver(&mut config, options.systemd_cgroup);
        self.add_registries(&mut config);
        let (mut problems, mut last_drop_in) = (Vec::new(), None);
        let runsc = paths.config.with_file_name("runsc.toml");
        if options.systemd_cgroup
            && let Err(error) = handlers::use_systemd_in_runsc(&mut config, &runsc)
        {
            problems.push(format!("cannot write {}: {error}", runsc.display()));
        }
        if options.runtime.selinux == Some(true) && !facts.has_selinux {
            let cause = "--selinux: the host has no SELinux, or lacks the package container-selinux";
            problems.push(cause.to_owned());
        }
        let folders = [drop_ins::MACHINE_FOLDER.as_ref(), paths.drop_ins.as_path()];
        for path in folders.into_iter().flat_map(drop_ins::list) {
            let file = DropIn::read(&path).and_then(|file| self.search.lock().admit(file));
            match file.and_then(|file| Ok((file.apply(&config, options.systemd_cgroup)?, file))) {
                Ok((merged, file)) => (config, last_drop_in) = (merged, Some(file)),
                Err(error) => problems.push(format!("{} is left out: {error}", path.display())),
            }
        }
        drop_ins::prefer_bin_dirs(&mut config, || programs::version(facts.containerd.parent()?));
        self.config_check.record_causes(&problems);
        let handlers = handlers::names(&mut config);
        // Pods that should be in a sandboxed runtime must not run under runc instead.
        let section = table_at(&mut config, &["plugins", CRI_PLUGIN, "containerd"]);
        let default = section.get("default_runtime_name").and_then(|n| n.as_str());
        let named = options.runtime.default_runtime.as_deref();
        if let Some(name) = named.filter(|n| default == Some(n) && !handlers.contains(*n)) {
            return Err(ContainerdError::UnknownDefaultRuntime {
                name: name.into(),
                handlers: Vec::from_iter(handlers).join(", "),
            });
        }
        // The location of the state is no reason for a restart.
        let text = config::render(&config, &paths.state, Plugins::WithCri);
        Ok(Desired { fingerprint: Fingerprint::desired(&text, &facts), facts, config, handlers, last_drop_in })
    }

    fn add_registries(&self, config: &mut Table) {
        let named = self.options.runtime.private_registry.as_deref();
        let mut registries = Registries::load(named, &self.paths, &self.rewriter);
        let shared = self.options.mirror.as_ref().map_or(Ok(()), |mirror| registries.share(mirror));
        registries.configure(config, &self.paths);
        let file = registries::file(named).display();
        let problems = registries.problems.iter();
        let mut problems: Vec<_> = problems.map(|error| format!("{file}: {error}")).collect();
        if let Err(error) = registries.write(&self.paths).and(shared) {
            problems.push(format!("cannot apply {file}: {error}"));
        }
        self.registries_check.record_causes(&problems);
    }
}
