//! Adds one cluster to a user's kubeconfig. Every other entry and every unknown field stays.

use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use file_util::atomic_file::Draft;
use file_util::text_file;
use serde_json::{Value, json};

const LISTS: [&str; 3] = ["clusters", "users", "contexts"];
const AUTHORITY: &str = "certificate-authority-data";

/// A kubeconfig file to which the cluster can be added without a conflict.
pub struct Target {
    file: PathBuf,
    content: Value,
}

impl Target {
    /// Opens the kubeconfig `file` into which `cluster` will be merged under `name`. `context` is the name for both the new context and its
    /// user.
    ///
    /// Fails if the file already has a different cluster under `name`, or already uses `context` as a context or user name for another
    /// cluster.
    pub fn open(file: &Path, name: &str, cluster: &Value, context: &str) -> Result<Self> {
        // A link stays a link.
        let file = file.canonicalize().or_else(|_| std::path::absolute(file))?;
        let shown = file.display();
        ensure!(
            file.file_name().is_none_or(|name| name != "admin.kubeconfig"),
            "{shown} is a master's own file, which it rewrites: name another one with --merge=FILE"
        );
        let text = match text_file::read(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            text => text.with_context(|| format!("cannot read {shown}"))?,
        };
        let content = parse(&text).with_context(|| format!("{shown} is not a valid kubeconfig"))?;
        let mut clusters = content["clusters"].as_array().into_iter().flatten();
        let known = clusters.find(|known| known["name"] == name).map(|known| &known["cluster"]);
        ensure!(
            known.is_none_or(|known| known[AUTHORITY] == cluster[AUTHORITY]),
            "{shown} has a cluster {name} with another CA: choose another --name, or run `kubectl config delete-cluster {name}`"
        );
        let mut contexts = content["contexts"].as_array().into_iter().flatten();
        let is_taken = contexts.any(|known| {
            (known["name"] == context || known["context"]["user"] == context) && known["context"]["cluster"] != name
        });
        ensure!(!is_taken, "{shown} has a context or user {context} for another cluster: choose another --name");
        Ok(Self { file, content })
    }

    /// Merges `kubeconfig` into this destination kubeconfig file, and returns the file's path.
    pub fn add(mut self, kubeconfig: &Value) -> Result<PathBuf> {
        merge(&mut self.content, kubeconfig);
        std::fs::create_dir_all(self.file.with_file_name(""))?;
        let mut draft = Draft::create(&self.file, 0o600)?;
        draft.append(super::yaml(&self.content)?.as_bytes())?;
        // Under sudo, the user would otherwise lose the file with all its other clusters.
        if let Ok(old) = self.file.metadata()
            && old.uid() != draft.path().metadata()?.uid()
        {
            lchown(draft.path(), Some(old.uid()), Some(old.gid()))
                .with_context(|| format!("cannot keep the owner of {}", self.file.display()))?;
        }
        draft.finish()?;
        Ok(self.file)
    }
}

pub(super) fn parse(text: &str) -> Result<Value> {
    // The snippet would show keys and tokens.
    let content: Value = serde_saphyr::from_str(text).map_err(|error| anyhow!("{}", error.without_snippet()))?;
    if content.is_null() {
        return Ok(json!({"apiVersion": "v1", "kind": "Config"}));
    }
    let is_list = |list: &&str| content[*list].is_array() || content[*list].is_null();
    ensure!(content.is_object() && LISTS.iter().all(is_list), "expected lists of clusters, users and contexts");
    Ok(content)
}

/// Merges the kubeconfig `new` into `existing`. Its entries replace those of the same name. The current context changes only if there is
/// none.
fn merge(existing: &mut Value, new: &Value) {
    for list in LISTS {
        let mut entries = existing[list].as_array().cloned().unwrap_or_default();
        for entry in new[list].as_array().into_iter().flatten() {
            entries.retain(|known| known["name"] != entry["name"]);
            entries.push(entry.clone());
        }
        existing[list] = entries.into();
    }
    if existing["current-context"].as_str().is_none_or(str::is_empty) {
        existing["current-context"] = new["current-context"].clone();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubeconfig_merge_keeps_other_entries_and_never_replaces_another_cluster() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("new/config");
        let add = |name: &str, authority: &str| {
            let cluster = json!({AUTHORITY: authority});
            let new = json!({"clusters": [{"name": name, "cluster": cluster}], "users": [{"name": name}], "current-context": name});
            Target::open(&file, name, &cluster, name)?.add(&new)
        };
        add("first", "a").unwrap();
        let text = std::fs::read_to_string(&file).unwrap();
        std::fs::write(&file, format!("{text}preferences: {{colors: true, token: '0123'}}\n")).unwrap();
        // Only root can give the file away; for other users it stays their own.
        let _ = lchown(&file, Some(1234), None);
        let owner = file.metadata().unwrap().uid();
        add("second", "b").unwrap();
        add("second", "b").unwrap();
        assert_eq!(file.metadata().unwrap().uid(), owner);
        assert!(add("first", "b").unwrap_err().to_string().contains("another CA"));
        let merged = parse(&std::fs::read_to_string(&file).unwrap()).unwrap();
        assert_eq!(merged["users"], json!([{"name": "first"}, {"name": "second"}]));
        assert_eq!(merged["preferences"], json!({"colors": true, "token": "0123"}));
        assert_eq!(merged["current-context"], "first");

        for context in ["{name: third, context: {cluster: x}}", "{name: y, context: {cluster: x, user: third}}"] {
            std::fs::write(&file, format!("contexts: [{context}]")).unwrap();
            let error = add("third", "c").unwrap_err().to_string();
            assert!(error.contains("for another cluster"), "{error}");
        }
    }
}
