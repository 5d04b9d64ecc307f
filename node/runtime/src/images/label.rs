//! The label with which containerd records that an image was imported from an archive. Such an image is open to all pods, and cannot be
//! pulled again.
//!
//! The label's value is the digest that was imported. A later pull of the same name may keep the label, but then its digest differs.

use std::collections::HashSet;

use tonic::{Code, Status};

use crate::containerd::{Api, Image};
use crate::cri::Cri;

pub(super) const IMPORTED: &str = "xebec.io/imported";

/// Returns the names of the images that are labelled as imported. A runtime other than containerd has none.
pub(crate) async fn imported_images(cri: &Cri) -> Result<HashSet<String>, Status> {
    let mut images = match Api::new(cri).images().await {
        Err(status) if status.code() == Code::Unimplemented => Vec::new(),
        images => images?,
    };
    images.retain(is_imported);
    Ok(images.into_iter().map(|image| image.name).collect())
}

pub(super) fn is_imported(image: &Image) -> bool {
    image.target.as_ref().is_some_and(|target| image.labels.get(IMPORTED) == Some(&target.digest))
}
