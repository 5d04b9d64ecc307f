//! Decides which of two versions of the cluster's CA, and of its service-account key, is the newer one. It does no I/O.

use super::{
    CA, CA_FORMER_KEY, CA_KEY, CA_RETIRED, Rotated, RotatedFiles, TOKEN_FORMER_KEY, TOKEN_KEY, TOKEN_PUBLIC_KEYS,
    certificates, retirement,
};

/// Returns the newer CA and the newer service-account key of the `stored` files and a master's `own`.
///
/// The files decide, together with `is_retired`, which says whether the master has seen a private key removed. If they decide for only one
/// of the two credentials, the other follows it. `is_own_later` counts only if they decide for neither, or for a rotation that only
/// the master has begun.
pub fn newest(
    stored: &RotatedFiles,
    own: &RotatedFiles,
    is_own_later: bool,
    is_retired: &dyn Fn(&str) -> bool,
) -> RotatedFiles {
    let credentials = [Rotated::Ca, Rotated::ServiceAccountKey];
    let versions = credentials.map(|what| (Version::of(what, stored), Version::of(what, own)));
    let proofs = versions.each_ref().map(|(stored, own)| is_own_newer(stored, own, is_retired));
    let otherwise = proofs[0].or(proofs[1]).unwrap_or(is_own_later);
    let mut files = RotatedFiles::new();
    for ((stored, own), proof) in versions.into_iter().zip(proofs) {
        // This is no proof, because Xebec 0.5 leaves no trace of a service-account key whose rotation was reverted and finished.
        let has_begun_later = is_own_later && own.rotates_away_from(&stored);
        let keeps_own = !own.keys()[0].is_empty() && proof.unwrap_or(otherwise || has_begun_later);
        files.extend(if keeps_own { own.files } else { stored.files });
    }
    files
}

/// Returns `None` if nothing proves which version is newer.
fn is_own_newer(stored: &Version, own: &Version, is_retired: &dyn Fn(&str) -> bool) -> Option<bool> {
    if stored.has_retired(own) {
        return Some(false);
    }
    let has_retired_key = |version: &Version| version.keys().into_iter().any(|key| !key.is_empty() && is_retired(key));
    // Files that have a retired key themselves prove nothing: an operator has put them back.
    if own.has_retired(stored) || (has_retired_key(stored) && !has_retired_key(own)) {
        return Some(true);
    }
    stored.rotates_away_from(own).then_some(false)
}

/// The files of one credential.
struct Version {
    what: Rotated,
    files: RotatedFiles,
}

impl Version {
    fn of(what: Rotated, all: &RotatedFiles) -> Self {
        let mut files = all.clone();
        files.retain(|name, _| name.starts_with("ca") == (what == Rotated::Ca));
        Self { what, files }
    }

    /// A missing file counts as empty.
    fn text(&self, name: &str) -> &str {
        self.files.get(name).map_or("", String::as_str)
    }

    /// Returns the key that signs, and the key that a rotation in progress replaces.
    fn keys(&self) -> [&str; 2] {
        match self.what {
            Rotated::Ca => [self.text(CA_KEY), self.text(CA_FORMER_KEY)],
            Rotated::ServiceAccountKey => [self.text(TOKEN_KEY), self.text(TOKEN_FORMER_KEY)],
        }
    }

    /// Returns each trusted CA or key, in the form in which a rotation lists it as retired.
    fn trusted(&self) -> Vec<String> {
        match self.what {
            Rotated::Ca => certificates(self.text(CA)),
            Rotated::ServiceAccountKey => {
                self.keys().into_iter().filter(|key| !key.is_empty()).map(retirement).collect()
            }
        }
    }

    /// Returns whether this version has begun to replace the only CA or key that `other` trusts.
    fn rotates_away_from(&self, other: &Self) -> bool {
        let replaced = self.keys()[1];
        !replaced.is_empty() && replaced == other.keys()[0] && other.trusted().len() == 1
    }

    /// Returns whether this version has retired a CA or key that `other` trusts.
    fn has_retired(&self, other: &Self) -> bool {
        let retired = self.text(if self.what == Rotated::Ca { CA_RETIRED } else { TOKEN_PUBLIC_KEYS });
        other.trusted().iter().any(|one| retired.contains(one.as_str()))
    }
}
