//! The manifests of the bundled ingress controller.

use std::sync::LazyLock;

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
