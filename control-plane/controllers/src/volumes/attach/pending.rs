//! Attachments that were asked for and that the informer does not show yet. Without them a volume for one node at a time could
//! go to two, whose keys are worked on at once.

use std::collections::HashMap;

use parking_lot::Mutex;

/// Volume and node.
type Pair = (String, String);

/// By the attachments' names.
#[derive(Default)]
pub(super) struct PendingAttachments(Mutex<HashMap<String, Pair>>);

impl PendingAttachments {
    /// Records an attachment that is about to be made. False if the volume is on its way to another node, or if the
    /// informer shows by now that it is not free.
    pub(super) fn begin(
        &self,
        attachment: &str,
        volume: &str,
        node: &str,
        is_free: impl FnOnce() -> bool,
    ) -> bool {
        let mut all = self.0.lock();
        let is_taken = |(other, (of, _)): (&String, &Pair)| of == volume && other != attachment;
        // What the informer shows leaves this list later, so that nothing is missed between the two.
        if all.iter().any(is_taken) || !is_free() {
            return false;
        }
        all.insert(attachment.into(), (volume.into(), node.into()));
        true
    }

    /// The informer shows it, or it will never exist.
    pub(super) fn end(&self, attachment: &str) {
        self.0.lock().remove(attachment);
    }

    /// Those of one node.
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
    fn a_volume_is_on_its_way_to_one_node() {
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
