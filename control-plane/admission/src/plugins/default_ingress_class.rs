//! DefaultIngressClass: an Ingress that names no class gets the default one.
//!
//! Upstream: `plugin/pkg/admission/network/defaultingressclass`.

use std::sync::Arc;

use api_client::{AdminKind, ObjectReader};
use api_machinery::{ObjectExt, Status, default_class};
use dyn_async::dyn_async;

use crate::interfaces::{Admission, Attributes, Operation};

const GROUP: &str = "networking.k8s.io";
const DEFAULT_ANNOTATION: &str = "ingressclass.kubernetes.io/is-default-class";
/// The deprecated annotation that names an Ingress's class.
const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

pub(super) struct DefaultIngressClass {
    pub(super) reader: Arc<dyn ObjectReader>,
}

#[dyn_async]
impl Admission for DefaultIngressClass {
    fn name(&self) -> &'static str {
        "DefaultIngressClass"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        attributes.is(GROUP, "ingresses") && attributes.operation == Operation::Create
    }

    async fn admit(&self, attributes: &mut Attributes) -> Result<(), Status> {
        let Some(ingress) = &mut attributes.object else {
            return Ok(());
        };
        if !ingress["spec"]["ingressClassName"].is_null()
            || ingress.field(&["metadata", "annotations", CLASS_ANNOTATION]).is_some()
        {
            return Ok(());
        }
        let classes = self.reader.list(AdminKind::INGRESS_CLASSES, None);
        let classes = classes.iter().map(|class| &**class);
        if let Some(class) =
            default_class(classes, |c| c.text(&["metadata", "annotations", DEFAULT_ANNOTATION]) == "true")
        {
            ingress["spec"]["ingressClassName"] = class.into();
        }
        Ok(())
    }
}
