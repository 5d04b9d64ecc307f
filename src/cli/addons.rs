//! Flags that install bundled add-ons.

use clap::{Args, ValueEnum};

/// Flags of the bundled add-ons.
#[derive(Args, Debug, Clone)]
pub struct AddonArgs {
    /// Ingress controller to install, on ports 80 and 443. It is removed when no master has this flag any more.
    #[arg(long, value_enum, value_name = "NAME", default_value_t = IngressController::None)]
    pub ingress_controller: IngressController,
    /// Let that controller also serve the Gateway API, whose CRDs you install. Use the same value on all masters.
    #[arg(long, requires = "ingress_controller")]
    pub gateway_api: bool,
    /// Do not install the releases of HelmChart objects. Use the same value on all masters.
    #[arg(long)]
    pub disable_helm_controller: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum IngressController {
    None,
    Traefik,
}

impl AddonArgs {
    /// The manifests that the flags ask for, by name.
    pub fn manifests(&self) -> Vec<(&'static str, &'static str)> {
        match self.ingress_controller {
            IngressController::None => {
                if self.gateway_api {
                    tracing::warn!("--gateway-api has no effect with --ingress-controller none");
                }
                Vec::new()
            }
            IngressController::Traefik if self.gateway_api => vec![
                (
                    "--ingress-controller",
                    addons::TRAEFIK_WITH_GATEWAY.as_str(),
                ),
                ("--gateway-api", addons::TRAEFIK_GATEWAY),
            ],
            IngressController::Traefik => vec![("--ingress-controller", addons::TRAEFIK)],
        }
    }
}
