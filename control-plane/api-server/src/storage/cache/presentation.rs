//! How a kind's stored objects differ from what clients get. A custom resource that is older than its CRD's last change gets that CRD's
//! storage version and defaults whenever it is read from the store.

use std::fmt::Debug;
use std::sync::Arc;

use super::CachedObject;

/// Turns a stored object into the form in which its cache holds it.
pub(crate) trait Presentation: Debug + Send + Sync {
    /// Returns the object as clients get it, or `None` if that is the stored form.
    fn of(&self, object: &CachedObject, budget: &mut GrowthBudget) -> Option<Arc<CachedObject>>;
}

/// The number of bytes by which one read may still enlarge the objects that it presents.
pub(crate) struct GrowthBudget(pub usize);

impl GrowthBudget {
    /// Once defaults have added this many bytes, the remaining objects are served without them.
    pub const LIMIT_BYTES: usize = 256 << 20;
}

impl Default for GrowthBudget {
    fn default() -> Self {
        Self(Self::LIMIT_BYTES)
    }
}
