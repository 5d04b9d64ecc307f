//! Flags that install bundled add-ons.

use addons::GatewayCrdsError;
use clap::{Args, ValueEnum};

use super::{Component, ServerArgs};

/// Flags of the bundled add-ons.
#[derive(Args, Debug, Clone)]
pub struct AddonArgs {
    /// Ingress controller to install, on ports 80 and 443. It is removed when no master has this flag any more.
    #[arg(long, value_enum, value_name = "NAME", default_value_t = IngressController::None)]
    pub ingress_controller: IngressController,
    /// Install the CRDs of the Gateway API, and let that controller serve it. Use the same value on all masters.
    #[arg(long)]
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

impl ServerArgs {
    /// Reads the CRDs of the Gateway API, or returns `None` if the flags do not ask for them.
    pub fn gateway_crds(&self) -> Option<Result<String, GatewayCrdsError>> {
        let is_disabled = self.disable.contains(&Component::GatewayApiCrd);
        (self.addons.gateway_api && !is_disabled).then(|| {
            let variable = std::env::var_os("XDG_DATA_DIRS").unwrap_or_default();
            let folders = std::env::split_paths(&variable).filter(|folder| folder.is_absolute());
            addons::read_gateway_crds(&Vec::from_iter(folders))
        })
    }

    /// The items of `--disable` that name no component.
    pub fn disabled_manifests(&self) -> Vec<String> {
        let names = self.disable.iter().filter_map(|item| match item {
            Component::Manifest(name) => Some(name.clone()),
            _ => None,
        });
        names.collect()
    }

    /// The manifests that the flags ask for, by name.
    pub fn bundled_manifests(&self) -> Vec<(&'static str, String)> {
        let mut manifests = match self.addons.ingress_controller {
            IngressController::None => Vec::new(),
            IngressController::Traefik if self.addons.gateway_api => vec![
                ("--ingress-controller", addons::TRAEFIK_WITH_GATEWAY.clone()),
                ("--gateway-api", addons::TRAEFIK_GATEWAY.to_owned()),
            ],
            IngressController::Traefik => {
                vec![("--ingress-controller", addons::TRAEFIK.to_owned())]
            }
        };
        match self.gateway_crds() {
            Some(Ok(text)) => manifests.push((addons::GATEWAY_CRDS, text)),
            Some(Err(error)) => tracing::warn!("--gateway-api: {error}; {}", error.fix()),
            None => {}
        }
        manifests
    }
}
