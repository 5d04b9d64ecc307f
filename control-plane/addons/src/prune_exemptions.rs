//! The reasons why an object that was removed from its manifest is not pruned, and how `xebec status` shows such objects. It does no I/O.

use serde::{Deserialize, Serialize};

use crate::objects::ObjectId;
use crate::secrets;

/// Why an object is not pruned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Reason {
    Adopted,
    HoldsData,
    OwnsData,
    Finalizer,
    ConfiguresChart,
    #[serde(alias = "customResource")]
    FileDeleted,
    /// The object is not pruned because its manifest file may be missing or incomplete by accident. Unknown reasons that later Xebec
    /// versions have written are also read as this variant.
    #[serde(other)]
    Unconfirmed,
}

impl Reason {
    pub fn text(self) -> &'static str {
        match self {
            Self::Adopted => "the add-on is not known to have created it, or Helm, Flux or Argo CD manages it",
            Self::HoldsData => "it may hold data",
            Self::OwnsData => "it owns a volume claim or other data",
            Self::Finalizer => "its finalizer may delete data",
            Self::ConfiguresChart => "deleting it before its HelmChart would change the release's values",
            Self::FileDeleted => "its file was deleted",
            Self::Unconfirmed => "its file may be missing or incomplete by accident",
        }
    }
}

/// An object that was removed from its manifest but is not pruned, so that only an administrator deletes it.
#[derive(Debug, Serialize)]
pub struct HeldBack {
    pub file: String,
    pub object: String,
    pub reason: &'static str,
    /// The shell command that deletes the object.
    pub command: String,
}

/// Returns the objects of an add-on that are held back from pruning. `secret` is the add-on's Secret as JSON.
pub fn held_back(secret: &[u8]) -> Vec<HeldBack> {
    let addon = secrets::decode(secret).unwrap_or_default();
    let shown = addon.held.iter().map(|(id, reason)| HeldBack {
        file: addon.file.clone(),
        object: id.to_string(),
        reason: reason.text(),
        command: delete_command(id),
    });
    shown.collect()
}

fn delete_command(id: &ObjectId) -> String {
    let resource = format!("{}.{}", id.kind, id.group);
    let mut object = format!("{}/{}", resource.trim_end_matches('.'), id.name);
    // The name of a role may contain almost any character.
    if object.contains(|c: char| !c.is_ascii_alphanumeric() && !"-./:_".contains(c)) {
        object = format!("'{}'", object.replace('\'', r"'\''"));
    }
    match id.namespace.as_str() {
        "" => format!("kubectl delete {object}"),
        namespace => format!("kubectl delete -n {namespace} {object}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggested_kubectl_delete_command_quotes_object_names_for_the_shell() {
        #[rustfmt::skip]
    let cases = [
        (["", "Namespace", "", "shop"], "kubectl delete Namespace/shop"),
        (["apps", "StatefulSet", "shop", "db"], "kubectl delete -n shop StatefulSet.apps/db"),
        (["g", "Role", "", "a $(b)"], "kubectl delete 'Role.g/a $(b)'"),
        (["g", "Role", "", "it's"], r"kubectl delete 'Role.g/it'\''s'"),
    ];
        for (parts, expected) in cases {
            let [group, kind, namespace, name] = parts.map(String::from);
            assert_eq!(delete_command(&ObjectId { group, kind, namespace, name }), expected);
        }
    }
}
