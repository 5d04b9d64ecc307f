//! Reads CRDs from files, as charts ship them.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::text;

/// Returns `count` CRDs: those of the folder's YAML and JSON files, copied into renamed API groups as often as needed.
pub fn read(folder: &Path, count: usize) -> Result<Vec<Value>> {
    let found = originals(folder)?;
    (0..count).map(|number| renamed(&found[number % found.len()], number / found.len())).collect()
}

/// Returns the CRDs in the folder's files, unchanged.
pub fn originals(folder: &Path) -> Result<Vec<Value>> {
    let unreadable = || format!("cannot read {}", folder.display());
    let mut files = Vec::new();
    for entry in std::fs::read_dir(folder).with_context(unreadable)? {
        files.push(entry.with_context(unreadable)?.path());
    }
    files.retain(|file| is_manifest(file));
    files.sort();
    let mut found = Vec::new();
    for file in files {
        let documents = documents(&file).with_context(|| format!("{}", file.display()))?;
        found.extend(documents);
    }
    found.retain(|document| document["kind"] == "CustomResourceDefinition");
    ensure!(!found.is_empty(), "no file in {} holds a CustomResourceDefinition", folder.display());
    Ok(found)
}

fn is_manifest(file: &Path) -> bool {
    let extension = file.extension().and_then(|extension| extension.to_str());
    matches!(extension, Some("yaml" | "yml" | "json"))
}

fn documents(file: &Path) -> Result<Vec<Value>> {
    let text = std::fs::read_to_string(file)?;
    // Whoever measures trusts the files.
    let options = serde_saphyr::options! { budget: None };
    Ok(serde_saphyr::from_multiple_with_options(&text, options)?)
}

/// Returns a copy of the CRD in another API group, so that it can coexist with the original.
fn renamed(crd: &Value, copy: usize) -> Result<Value> {
    let group = format!("{}.b{copy}.example.com", text(crd, "/spec/group")?);
    let name = format!("{}.{group}", text(crd, "/spec/names/plural")?);
    text(crd, "/metadata/name")?;
    let mut crd = crd.clone();
    crd["metadata"]["name"] = name.into();
    crd["spec"]["group"] = group.into();
    Ok(crd)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "
kind: Namespace
---
kind: CustomResourceDefinition
metadata: {name: as.example.org}
spec: {group: example.org, names: {plural: as}}
---
kind: CustomResourceDefinition
metadata: {name: bs.example.org}
spec: {group: example.org, names: {plural: bs}}
";

    #[test]
    fn crds_of_a_folder_are_copied_until_the_requested_count_is_reached() {
        let folder = tempfile::tempdir().unwrap();
        let nothing = read(folder.path(), 3).unwrap_err().to_string();
        assert!(nothing.contains("holds a CustomResourceDefinition"), "{nothing}");
        std::fs::write(folder.path().join("all.yaml"), FILE).unwrap();
        std::fs::write(folder.path().join("README.md"), "# {").unwrap();
        let definitions = read(folder.path(), 3).unwrap();
        let names: Vec<_> = definitions.iter().map(|d| &d["metadata"]["name"]).collect();
        assert_eq!(
            names,
            ["as.example.org.b0.example.com", "bs.example.org.b0.example.com", "as.example.org.b1.example.com",]
        );
    }
}
