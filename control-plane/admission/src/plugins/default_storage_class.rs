//! DefaultStorageClass: a claim that names no class gets the default one.
//!
//! Upstream: `plugin/pkg/admission/storage/storageclass/setdefault`.

use std::sync::Arc;

use api_client::{AdminKind, ObjectReader};
use api_machinery::{ObjectExt, Status, default_class, is_default_storage_class};
use dyn_async::dyn_async;

use crate::interfaces::{Admission, Attributes, Operation};

/// The deprecated annotation that names a PersistentVolumeClaim's StorageClass.
const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

pub(super) struct DefaultStorageClass {
    pub(super) reader: Arc<dyn ObjectReader>,
}

#[dyn_async]
impl Admission for DefaultStorageClass {
    fn name(&self) -> &'static str {
        "DefaultStorageClass"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        attributes.is("", "persistentvolumeclaims") && attributes.operation == Operation::Create
    }

    async fn admit(&self, attributes: &mut Attributes) -> Result<(), Status> {
        let Some(claim) = &mut attributes.object else {
            return Ok(());
        };
        if claim.field(&["metadata", "annotations", CLASS_ANNOTATION]).is_some()
            || !claim["spec"]["storageClassName"].is_null()
        {
            return Ok(());
        }
        let classes = self.reader.list(AdminKind::STORAGE_CLASSES, None);
        let classes = classes.iter().map(|class| &**class);
        if let Some(class) = default_class(classes, is_default_storage_class) {
            claim["spec"]["storageClassName"] = class.into();
        }
        Ok(())
    }
}
