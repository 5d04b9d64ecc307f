//! The CRI calls that image garbage collection uses.

use std::path::PathBuf;

use k8s_cri::v1 as cri;

use super::{Cri, REQUEST_TIMEOUT, Result, ignore_not_found, timed};

impl Cri {
    /// Removes an image. It is not an error if the image is already gone.
    pub(crate) async fn remove_image(&self, id: &str) -> Result<()> {
        let image = Some(cri::ImageSpec { image: id.into(), ..Default::default() });
        let message = timed(cri::RemoveImageRequest { image }, REQUEST_TIMEOUT);
        ignore_not_found(self.images.clone().remove_image(message).await)
    }

    /// Returns a directory on the file system that holds the images, or `None` if the runtime reports none.
    pub async fn image_filesystem(&self) -> Result<Option<PathBuf>> {
        let message = timed(cri::ImageFsInfoRequest {}, REQUEST_TIMEOUT);
        let info = self.images.clone().image_fs_info(message).await?;
        let first = info.into_inner().image_filesystems.into_iter().next();
        Ok(first.and_then(|usage| Some(usage.fs_id?.mountpoint.into())))
    }
}
