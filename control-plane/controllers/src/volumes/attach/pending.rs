//! Tracks attachments that were requested but that the informer does not show yet. Otherwise an exclusive volume could be attached to two
//! nodes that are reconciled concurrently.

use std::collections::HashMap;

use parking_lot::Mutex;

/// The name of a volume, and the name of the node to which it is being attached.
type Pair = (String, String);

/// The volume and node of each pending attachment, by the attachment's name.
#[derive(Default)]
pub(super) struct PendingAttachments(Mutex<HashMap<String, Pair>>);

impl PendingAttachments {
    /// Records that the VolumeAttachment `attachment` of `volume` to `node` is about to be created, and returns `true`. Returns `false`
    /// instead if the volume is already being attached to another node, or if `is_free` reports that the informer now shows an attachment
    /// of the volume.
    pub(super) fn begin(&self, attachment: &str, volume: &str, node: &str, is_free: impl FnOnce() -> bool) -> bool {
        let mut all = self.0.lock();
        let is_taken = |(other, (of, _)): (&String, &Pair)| of == volume && other != attachment;
        // What the informer shows leaves this list later, so that nothing is missed between the two.
        if all.iter().any(is_taken) || !is_free() {
            return false;
        }
        all.insert(attachment.into(), (volume.into(), node.into()));
        true
    }

    /// Stops tracking a VolumeAttachment whose creation was requested, because the informer now shows it or because it will never exist.
    pub(super) fn end(&self, attachment: &str) {
        self.0.lock().remove(attachment);
    }

    /// Returns the names of the VolumeAttachments to `node` whose creation was requested but that the informer does not show yet.
    pub(super) fn of_node(&self, node: &str) -> Vec<String> {
        let all = self.0.lock();
        let found = all.iter().filter(|(_, (_, at))| at == node);
        found.map(|(attachment, _)| attachment.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exclusive_volume_has_a_pending_attachment_to_only_one_node() {
        let pending = PendingAttachments::default();
        assert!(pending.begin("v-a", "v", "a", || true));
        assert!(pending.begin("v-a", "v", "a", || true), "tried again");
        assert!(!pending.begin("v-b", "v", "b", || true));
        assert!(pending.begin("w-b", "w", "b", || true));
        assert_eq!(pending.of_node("a"), ["v-a"]);
        pending.end("v-a");
        assert!(!pending.begin("v-b", "v", "b", || false), "it is attached");
        assert!(pending.begin("v-b", "v", "b", || true));
    }
}
