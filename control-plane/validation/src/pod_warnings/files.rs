//! Warnings about overlapping files in one volume: of two files with the same path one is lost, and a file cannot also be a directory.

use api_machinery::{ObjectExt, go_quote};
use serde_json::Value;

use super::Warnings;

/// The maximum number of a volume's files that are checked for overlaps, since each is compared with all earlier ones.
const MAX_FILES: usize = 1000;

/// A file in a volume: its path, and its source if the volume has several.
#[derive(Clone, PartialEq, Eq)]
struct File<'v> {
    path: &'v str,
    source: String,
}

impl File<'_> {
    fn text(&self) -> String {
        match self.source.as_str() {
            "" => go_quote(self.path),
            source => format!("{} ({source})", go_quote(self.path)),
        }
    }

    fn overlaps(&self, other: &File<'_>) -> bool {
        let is_below = |path: &str, folder: &str| {
            let rest = path.strip_prefix(folder);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        !self.path.is_empty()
            && !other.path.is_empty()
            && (is_below(self.path, other.path) || is_below(other.path, self.path))
    }
}

pub(super) fn overlaps(spec: &Value, warnings: &mut Warnings) {
    for volume in spec.list(&["volumes"]) {
        let named = |kind: &str, field: &str| {
            let name = volume.text(&[field, if field == "secret" { "secretName" } else { "name" }]);
            format!("{kind} {}", go_quote(name))
        };
        for (field, kind) in [("configMap", "ConfigMap"), ("secret", "Secret"), ("downwardAPI", "DownwardAPI")] {
            let items = volume.list(&[field, "items"]);
            if items.len() > 1 {
                let what = match field {
                    "downwardAPI" => kind.to_owned(),
                    _ => named(kind, field),
                };
                compare(volume, &what, items_of(items, ""), warnings);
            }
        }
        if let Some(projected) = volume.field(&["projected"]) {
            let mut files = Vec::new();
            for source in projected.list(&["sources"]) {
                let is_empty = source.as_object().is_none_or(|source| source.is_empty());
                if is_empty && !warnings.is_full() {
                    let name = go_quote(volume.text(&["name"]));
                    let what = format!("volume {name} (Projected) has no sources provided");
                    warnings.0.push(what);
                }
                files.extend(files_of(source));
            }
            compare(volume, "Projected", files, warnings);
        }
    }
}

fn items_of<'v>(items: &'v [Value], source: &str) -> Vec<File<'v>> {
    let file = |item: &'v Value| File { path: item.text(&["path"]), source: source.to_owned() };
    items.iter().map(file).collect()
}

/// Returns the files of one source of a projected volume. It returns none if the source projects all keys of an object.
fn files_of(source: &Value) -> Vec<File<'_>> {
    for (field, kind) in [("configMap", "ConfigMap"), ("secret", "Secret")] {
        let items = source.list(&[field, "items"]);
        if !items.is_empty() {
            let name = go_quote(source.text(&[field, "name"]));
            return items_of(items, &format!("{kind} {name}"));
        }
    }
    let items = source.list(&["downwardAPI", "items"]);
    if !items.is_empty() {
        return items_of(items, "DownwardAPI");
    }
    let token = source
        .field(&["serviceAccountToken"])
        .map(|token| File { path: token.text(&["path"]), source: "ServiceAccountToken".to_owned() });
    token.into_iter().collect()
}

fn compare(volume: &Value, kind: &str, mut files: Vec<File<'_>>, warnings: &mut Warnings) {
    files.truncate(MAX_FILES);
    for file in &mut files {
        file.path = file.path.trim_end_matches('/');
    }
    let name = go_quote(volume.text(&["name"]));
    for (i, file) in files.iter().enumerate() {
        for other in files[..i].iter().filter(|other| other.overlaps(file)) {
            if warnings.is_full() {
                return;
            }
            let (file, other) = (file.text(), other.text());
            let what = format!("volume {name} ({kind}): overlapping paths: {file} with {other}");
            warnings.0.push(what);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn overlapping_file_paths_in_a_volume_cause_warnings() {
        let items = |paths: &[&str]| paths.iter().map(|path| json!({"key": "k", "path": path})).collect::<Vec<_>>();
        for (volume, expect) in [
            (json!({"configMap": {"name": "c", "items": items(&["a", "ab", "b/c"])}}), ""),
            (
                json!({"configMap": {"name": "c", "items": items(&["a", "a/b"])}}),
                r#"volume "v" (ConfigMap "c"): overlapping paths: "a/b" with "a""#,
            ),
            (
                json!({"secret": {"secretName": "s", "items": items(&["a", "a/"])}}),
                r#"volume "v" (Secret "s"): overlapping paths: "a" with "a""#,
            ),
            (json!({"projected": {"sources": [{}]}}), r#"volume "v" (Projected) has no sources provided"#),
            (
                json!({"projected": {"sources": [{"secret": {"name": "s", "items": items(&["a"])}}, {"serviceAccountToken": {"path": "a"}}]}}),
                r#"volume "v" (Projected): overlapping paths: "a" (ServiceAccountToken) with "a" (Secret "s")"#,
            ),
        ] {
            let mut volume = volume;
            volume["name"] = "v".into();
            let mut warnings = Warnings(Vec::new());
            overlaps(&json!({"volumes": [volume]}), &mut warnings);
            assert_eq!(warnings.0.concat(), expect, "{volume}");
        }
    }
}
