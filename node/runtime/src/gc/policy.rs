//! Decides the order in which images are deleted, and how much space is to be freed. It does no I/O.
//!
//! Times are monotonic and kept in memory, so after a restart of the agent all images count as new, as with a kubelet.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use file_util::disk_space;
use k8s_cri::v1::Image;

use crate::containerd::PAUSE_IMAGE;

/// The usage record of an image. Records sort in deletion order: images that were never used first, then the least recently used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Record {
    last_used: Option<Instant>,
    first_detected: Instant,
}

/// The usage records of all images, keyed by image id.
#[derive(Debug, Default)]
pub(super) struct Usage(HashMap<String, Record>);

/// An image that no container uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Unused {
    pub(super) id: String,
    pub(super) unused_for: Duration,
}

impl Usage {
    /// Records which images exist and which are in use now. Returns the unused images that are at least `min_age` old, in deletion order.
    pub(super) fn observe(
        &mut self,
        present: &[&str],
        used: &HashSet<&str>,
        min_age: Duration,
        now: Instant,
    ) -> Vec<Unused> {
        let new = Record { last_used: None, first_detected: now };
        let record = |id: &&str| {
            let mut record = self.0.get(*id).copied().unwrap_or(new);
            record.last_used = used.contains(id).then_some(now).or(record.last_used);
            ((*id).to_owned(), record)
        };
        self.0 = present.iter().map(record).collect();
        let mut unused: Vec<(Record, &String)> = self.0.iter().map(|(id, r)| (*r, id)).collect();
        unused.retain(|(r, id)| !used.contains(id.as_str()) && now - r.first_detected >= min_age);
        unused.sort();
        let unused = unused.into_iter().map(|(record, id)| Unused {
            id: id.clone(),
            unused_for: now - record.last_used.unwrap_or(record.first_detected),
        });
        unused.collect()
    }

    /// Marks the image `id` as used at `now`. It is called for an image that a pod references, even though no container uses it.
    pub(super) fn used(&mut self, id: &str, now: Instant) {
        if let Some(record) = self.0.get_mut(id) {
            record.last_used = Some(now);
        }
    }
}

/// Returns whether garbage collection must keep the image. `archived` has the names of the images whose archives are still in the import
/// folder. These are kept because they would only be imported again. Other imported images cannot be pulled again, so they are deleted only
/// under disk pressure, when pods would otherwise be evicted. `imported` has the names that are labelled as imported. Only tags count, so
/// that an image goes once a newer archive has taken its tag.
pub(super) fn is_spared(
    image: &Image,
    archived: &[String],
    imported: &HashSet<String>,
    has_disk_pressure: bool,
) -> bool {
    let mut names = image.repo_tags.iter().chain(&image.repo_digests);
    image.pinned
        || names.any(|name| name == PAUSE_IMAGE || archived.contains(name))
        || !has_disk_pressure && (image.repo_tags.iter().any(|tag| imported.contains(tag)) || is_irreplaceable(image))
}

/// Returns whether an image without a label is pinned, or has a name that did not come from a pull. A tag counts as pulled if the image also
/// has a digest in the tag's repository, which `ctr images import` does not add.
fn is_irreplaceable(image: &Image) -> bool {
    let digests = image.repo_digests.iter();
    let pulled: Vec<&str> = digests.filter_map(|name| name.split('@').next()).collect();
    let is_pulled = |tag: &String| {
        let repository = tag.rsplit_once(':').map(|(repository, _)| repository);
        repository.is_some_and(|repository| pulled.contains(&repository))
    };
    // What `ctr images import --digests` calls an image of an archive.
    let is_import = |name: &&str| name.trim_start_matches("docker.io/library/").starts_with("import-2");
    image.pinned || !image.repo_tags.iter().all(is_pulled) || pulled.iter().any(is_import)
}

/// Returns the disk usage in percent, rounded up as `df` does.
pub(super) fn used_percent(disk: disk_space::Usage) -> u64 {
    let available = u128::from(disk.available.min(disk.total)) * 100;
    let available = available.checked_div(disk.total.into()).unwrap_or(100);
    100 - u64::try_from(available).unwrap_or(100)
}

/// Returns the number of available bytes that image garbage collection must reach, or `None` if the disk usage is below the `high`
/// threshold.
pub(super) fn target(disk: disk_space::Usage, high: u8, low: u8) -> Option<u64> {
    let is_full = high < 100 && disk.total > 0 && used_percent(disk) >= high.into();
    is_full.then(|| disk.total / 100 * (100 - u64::from(low.min(100))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn least_recently_used_images_are_deleted_first_once_old_enough() {
        let (mut usage, start) = (Usage::default(), Instant::now());
        let mut at = |minute: u64, present: &str, used: &str| {
            let present: Vec<&str> = present.split(' ').collect();
            let (used, now) = (used.split(' ').collect(), start + Duration::from_secs(minute * 60));
            let unused = usage.observe(&present, &used, Duration::from_secs(120), now);
            let unused = unused.iter();
            let unused = unused.map(|one| format!("{}:{}", one.id, one.unused_for.as_secs() / 60));
            unused.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(at(0, "a b c", "a b"), "");
        assert_eq!(at(1, "a b c d", "a"), "");
        assert_eq!(at(2, "a b c d", "a"), "c:2 b:2");
        assert_eq!(at(5, "a b c d", ""), "c:5 d:4 b:5 a:3");
        // One that was deleted and pulled again is new.
        assert_eq!(at(6, "a b d", "b"), "d:5 a:4");
        assert_eq!(at(7, "a b c d", "b"), "d:6 a:5");
    }

    #[test]
    fn under_disk_pressure_image_gc_keeps_only_pinned_images_and_those_from_archives() {
        // Whether it stays without pressure, and with it.
        for (tag, digests, pinned, expected) in [
            ("r/archived:1", &["r/archived@sha256:0"][..], false, [true, true]),
            // The importer gave it a digest name, and then its archive was removed.
            ("r/removed:1", &["r/removed@sha256:0"], false, [true, false]),
            ("r/by-hand:1", &[], false, [true, false]),
            ("r/by-hand:1", &[], true, [true, true]),
            ("r/pulled:1", &["r/pulled@sha256:0"], false, [false, false]),
            (PAUSE_IMAGE, &[], false, [true, true]),
        ] {
            let image = Image {
                repo_tags: vec![tag.into()],
                repo_digests: digests.iter().map(ToString::to_string).collect(),
                pinned,
                ..Image::default()
            };
            let imported = HashSet::from(["r/removed:1".into()]);
            let stays = [false, true].map(|pressure| is_spared(&image, &["r/archived:1".into()], &imported, pressure));
            assert_eq!(stays, expected, "{tag}");
        }
    }

    #[test]
    fn image_gc_keeps_images_that_were_not_pulled() {
        for (tags, digests, pinned, expected) in [
            ("r:5000/a:1 r:5000/a:2", "r:5000/a@sha256:0", false, false),
            ("", "r/a@sha256:0", false, false),
            // Its archive has been replaced by a newer one.
            ("", "", false, false),
            ("r/a:1", "r/a@sha256:0", true, true),
            (PAUSE_IMAGE, "", false, true),
            ("r/a:1 r/b:1", "r/a@sha256:0", false, true),
            ("", "import-2026-01-02@sha256:0", false, true),
            ("", "docker.io/library/import-2026-01-02@sha256:0", false, true),
        ] {
            let names = |text: &str| text.split_whitespace().map(Into::into).collect();
            let image = Image { repo_tags: names(tags), repo_digests: names(digests), pinned, ..Image::default() };
            assert_eq!(is_irreplaceable(&image), expected, "{image:?}");
        }
    }

    #[test]
    fn image_gc_frees_space_from_the_high_threshold_down_to_the_low_one() {
        for (total, available, high, expected) in [
            (1000, 160, 85, None),
            (1000, 159, 85, Some(200)),
            (1000, 0, 85, Some(200)),
            (1000, 0, 100, None),
            (1000, 2000, 85, None),
            (0, 0, 85, None),
            (u64::MAX, u64::MAX / 2, 85, None),
        ] {
            let disk = disk_space::Usage { total, free: available, available };
            assert_eq!(target(disk, high, 80), expected, "{available} of {total}");
        }
    }
}
