//! Puts a finalizer on an object, or takes it off.

use api_client::{Client, Kind, is_not_found};

use super::Meta;
use crate::error::Outcome;

/// Adds the finalizer if `wanted` is true, and removes it otherwise. Does nothing if the object is already in that state or no longer
/// exists.
pub(crate) async fn set_finalizer<K: Kind>(client: &Client, object: &K, finalizer: &str, wanted: bool) -> Outcome {
    if object.has_finalizer(finalizer) == wanted {
        return Ok(());
    }
    match client.replace(&changed(object, finalizer, wanted), "").await {
        Err(status) if !is_not_found(&status) => Err(status.into()),
        _ => Ok(()),
    }
}

fn changed<K: Kind>(object: &K, finalizer: &str, wanted: bool) -> K {
    let mut changed = object.clone();
    let metadata = changed.metadata_mut();
    let mut finalizers = metadata.finalizers.take().unwrap_or_default();
    if wanted {
        finalizers.push(finalizer.to_owned());
    } else {
        finalizers.retain(|f| f != finalizer);
    }
    metadata.finalizers = Some(finalizers).filter(|all| !all.is_empty());
    changed
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::PersistentVolume;
    use serde_json::json;

    #[test]
    fn setting_a_finalizer_keeps_the_other_finalizers() {
        let check = |held: &[&str], wanted: bool, expect: Option<&[&str]>| {
            let volume = json!({"metadata": {"finalizers": held}});
            let volume: PersistentVolume = serde_json::from_value(volume).expect("a volume");
            let finalizers = changed(&volume, "ours", wanted).metadata.finalizers;
            let expect = expect.map(|all| all.iter().map(|f| (*f).to_owned()).collect());
            assert_eq!(finalizers, expect);
        };
        check(&["other"], true, Some(&["other", "ours"]));
        check(&["ours", "other"], false, Some(&["other"]));
        check(&["ours"], false, None);
    }
}
