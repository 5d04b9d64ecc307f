//! Migrates the mirrors, credentials and proxy settings from the kubelet's containerd to Xebec's containerd.

use std::path::Path;

use anyhow::{Result, anyhow};
use api_machinery::ObjectExt;
use serde_json::{Value, json};

use super::plan::{Part, Plan, REGISTRIES, read};
use super::unit::{Unit, flags};

const CONFIG: &str = "/etc/containerd/config.toml";
/// The directory of containerd's registry host configuration, which Xebec's containerd reads too.
const HOSTS: &str = "/etc/containerd/certs.d";

pub fn add(plan: &mut Plan) -> Result<()> {
    // Both describe the old runtime.
    plan.take("cgroup-driver");
    if let Some(endpoint) = plan.take("container-runtime-endpoint").filter(|endpoint| !endpoint.contains("containerd"))
    {
        plan.settings.unsupported.push(format!(
            "the settings of the runtime at {endpoint} are not translated: write its registries into {REGISTRIES}"
        ));
    }
    let unit = Unit::read("containerd")?.unwrap_or_default();
    plan.add_environment(&unit);
    let named = flags(&unit.command).into_iter().rfind(|(name, _)| name == "config" || name == "c");
    let file = Path::new(named.as_ref().map_or(CONFIG, |(_, file)| file));
    if plan.part == Part::Node {
        plan.note("Xebec runs its own containerd: images are pulled again, unless they are in an archive in DATA_DIR/agent/images");
        if file.exists() {
            add_config(plan, file)?;
        }
    }
    Ok(())
}

fn add_config(plan: &mut Plan, file: &Path) -> Result<()> {
    let source = file.display();
    // The whole error would quote the line, which may hold a password.
    let config: Value = toml::from_str(&read(file)?).map_err(|error| anyhow!("in {source}: {}", error.message()))?;
    plan.note(format!(
        "only the registries of {source} are translated, and none of its imports: other changes need a drop-in file"
    ));
    // The name of the CRI plugin differs between the versions of the file.
    for (_, plugin) in config.map(&["plugins"]).into_iter().flatten() {
        if let Some(registries) = registries(&plugin["registry"]) {
            plan.add_translation(file, Path::new(REGISTRIES), format!("{registries:#}\n"));
        }
        for directory in plugin.text(&["registry", "config_path"]).split(':').map(Path::new) {
            if directory != Path::new(HOSTS) {
                plan.add_copy(directory, Path::new(HOSTS))?;
            }
        }
        match plugin.text(&["containerd", "default_runtime_name"]) {
            "" | "runc" => {}
            name => plan.set("default-runtime", name),
        }
    }
    Ok(())
}

/// Converts containerd's registry configuration to the content of `registries.yaml`. Both formats have the tables `mirrors` and `configs`,
/// and only the key `identitytoken` is renamed, to `identity_token`. Returns `None` if both tables are empty.
fn registries(registry: &Value) -> Option<Value> {
    let [mirrors, mut configs] =
        ["mirrors", "configs"].map(|table| registry.map(&[table]).cloned().unwrap_or_default());
    for auth in configs.values_mut().filter_map(|config| config.get_mut("auth")?.as_object_mut()) {
        if let Some(token) = auth.shift_remove("identitytoken") {
            auth.insert("identity_token".into(), token);
        }
    }
    (!mirrors.is_empty() || !configs.is_empty()).then(|| json!({"mirrors": mirrors, "configs": configs}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registry_settings_are_migrated_unchanged_except_for_renaming_identitytoken() {
        let mirrors = json!({"docker.io": {"endpoint": ["https://mirror.example"]}});
        let old = json!({"mirrors": mirrors, "configs": {"r.example": {"auth": {"identitytoken": "t"}}}});
        let new = json!({"mirrors": mirrors, "configs": {"r.example": {"auth": {"identity_token": "t"}}}});
        assert_eq!(registries(&old), Some(new));
        assert_eq!(registries(&json!({"config_path": "/etc/hosts.d"})), None);
    }
}
