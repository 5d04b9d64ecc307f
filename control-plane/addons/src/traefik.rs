//! The manifests of the bundled ingress controller.

use std::path::Path;
use std::sync::LazyLock;

use file_util::atomic_file;

use crate::gateway_api::GATEWAY_CRDS;

/// The advice for somebody who configures the bundled Traefik as on k3s.
pub(crate) const HOW_TO_ADJUST: &str = "the Traefik of --ingress-controller is not a Helm chart: to adjust it, copy \
    DATA_DIR/server/traefik.yaml into DATA_DIR/server/manifests on a master, and edit the copy";

/// The manifest of `--ingress-controller traefik`.
pub const TRAEFIK: &str = include_str!("../traefik.yaml");
/// The additional Traefik manifest that `--gateway-api` enables.
pub const TRAEFIK_GATEWAY: &str = include_str!("../traefik-gateway.yaml");

/// The manifest [`TRAEFIK`] with Traefik's Gateway API provider enabled. That provider fills the log with errors if the Gateway API CRDs
/// are not installed.
pub static TRAEFIK_WITH_GATEWAY: LazyLock<String> = LazyLock::new(|| {
    let argument = |flag: &str| format!("            - --{flag}\n");
    let service = "providers.kubernetesgateway.statusaddress.service";
    let flags = [&format!("{service}.namespace=traefik"), &format!("{service}.name=traefik"), "ping"];
    TRAEFIK.replace(&argument("ping"), &flags.map(argument).concat())
});

/// Writes Traefik's part of the `bundled` manifests beside the `folder` of manifests, for the administrator to copy. It is one file, so
/// that a copy keeps all objects even if the flags are removed.
pub(crate) fn write_template(folder: &Path, bundled: &[(&'static str, String)]) {
    let texts = bundled.iter().filter(|(name, _)| *name != GATEWAY_CRDS).map(|(_, text)| text.as_str());
    let text = Vec::from_iter(texts).join("---\n");
    if !text.is_empty()
        && let Err(error) = atomic_file::write(&folder.with_file_name("traefik.yaml"), text, 0o600)
    {
        tracing::warn!(%error, "failed to write the manifest of the bundled Traefik for copying");
    }
}
