//! Decides which of two versions of the cluster's CA, and of its service-account key, is the newer one. It does no I/O.

use super::{
    CA, CA_FORMER_KEY, CA_KEY, CA_RETIRED, Rotated, RotatedFiles, TOKEN_FORMER_KEY, TOKEN_KEY, TOKEN_PUBLIC_KEYS,
    certificates, retirement,
};

/// Returns the newer CA and the newer service-account key of the `stored` files and a master's `own`.
///
/// The files decide, together with `is_retired`, which says whether the master has seen a private key removed. `is_own_later` counts only
/// for a credential about which they prove nothing.
pub fn newest(
    stored: &RotatedFiles,
    own: &RotatedFiles,
    is_own_later: bool,
    is_retired: &dyn Fn(&str) -> bool,
) -> RotatedFiles {
    let mut files = RotatedFiles::new();
    for (stored, own) in versions(stored, own) {
        let keeps_own = !own.is_lost() && is_own_newer(&stored, &own, is_retired).unwrap_or(is_own_later);
        files.extend(if keeps_own { own.files } else { stored.files });
    }
    files
}

/// Returns the file name of a key for which [`newest`] could choose a revoked version: the two versions are unrelated, or the master has
/// lost its own, which was not the stored one.
pub fn conflicting_key(
    stored: &RotatedFiles,
    own: &RotatedFiles,
    is_retired: &dyn Fn(&str) -> bool,
) -> Option<&'static str> {
    versions(stored, own).into_iter().find_map(|(stored, own)| {
        let (key, public) = if own.what == Rotated::Ca { (CA_KEY, CA) } else { (TOKEN_KEY, TOKEN_PUBLIC_KEYS) };
        let is_lost = own.is_lost();
        let conflicts = match is_own_newer(&stored, &own, is_retired) {
            Some(true) => is_lost,
            Some(false) => own.has_retired(&stored),
            None if is_lost => [key, public].into_iter().any(|name| !stored.text(name).contains(own.text(name))),
            None => !own.keys().contains(&stored.text(key)) && !stored.keys().contains(&own.text(key)),
        };
        conflicts.then_some(if is_lost && !own.text(key).is_empty() { public } else { key })
    })
}

/// Returns whether the certificate `pem` expires after `other`, or false if either cannot be read. Only its end dates a CA, because
/// all begin in 1970.
pub fn expires_after(pem: &[u8], other: &[u8]) -> bool {
    let end = |pem: &[u8]| {
        let (_, pem) = x509_parser::pem::parse_x509_pem(pem).ok()?;
        let certificate = pem.parse_x509().ok()?;
        Some(certificate.validity().not_after.timestamp())
    };
    end(pem).zip(end(other)).is_some_and(|(one, other)| one > other)
}

fn versions(stored: &RotatedFiles, own: &RotatedFiles) -> [(Version, Version); 2] {
    [Rotated::Ca, Rotated::ServiceAccountKey].map(|what| (Version::of(what, stored), Version::of(what, own)))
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

    /// Returns whether the key that signs is missing, or the certificate of a CA.
    fn is_lost(&self) -> bool {
        self.keys()[0].is_empty() || self.trusted().is_empty()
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
