//! The test CSI driver's Identity service, and the service through which it registers with the node agent.

use std::path::PathBuf;

use tonic::{Request, Response, Status};
use xebec_proto::csi::identity_server::Identity;
use xebec_proto::csi::plugin_capability::{self, service, volume_expansion};
use xebec_proto::csi::{
    BoolValue, GetPluginCapabilitiesRequest, GetPluginCapabilitiesResponse, GetPluginInfoRequest,
    GetPluginInfoResponse, PluginCapability, ProbeRequest, ProbeResponse,
};
use xebec_proto::pluginregistration::registration_server::Registration;
use xebec_proto::pluginregistration::{InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse};

use crate::Plugin;

#[tonic::async_trait]
impl Identity for Plugin {
    async fn get_plugin_info(
        &self,
        _: Request<GetPluginInfoRequest>,
    ) -> Result<Response<GetPluginInfoResponse>, Status> {
        Ok(Response::new(GetPluginInfoResponse {
            name: self.name.clone(),
            vendor_version: "1".into(),
            ..Default::default()
        }))
    }

    async fn get_plugin_capabilities(
        &self,
        _: Request<GetPluginCapabilitiesRequest>,
    ) -> Result<Response<GetPluginCapabilitiesResponse>, Status> {
        use plugin_capability::Type;
        let controller = Type::Service(plugin_capability::Service { r#type: service::Type::ControllerService.into() });
        let online =
            Type::VolumeExpansion(plugin_capability::VolumeExpansion { r#type: volume_expansion::Type::Online.into() });
        let capability = |kind| PluginCapability { r#type: Some(kind) };
        Ok(Response::new(GetPluginCapabilitiesResponse { capabilities: [controller, online].map(capability).into() }))
    }

    async fn probe(&self, _: Request<ProbeRequest>) -> Result<Response<ProbeResponse>, Status> {
        let ready = Some(BoolValue { value: true });
        Ok(Response::new(ProbeResponse { ready }))
    }
}

/// The test CSI driver's plugin registration service. The node agent calls it after finding the driver's socket.
pub struct Registrar {
    pub driver: String,
    pub endpoint: PathBuf,
}

#[tonic::async_trait]
impl Registration for Registrar {
    async fn get_info(&self, _: Request<InfoRequest>) -> Result<Response<PluginInfo>, Status> {
        Ok(Response::new(PluginInfo {
            r#type: "CSIPlugin".into(),
            name: self.driver.clone(),
            endpoint: self.endpoint.display().to_string(),
            supported_versions: vec!["1.0.0".into()],
        }))
    }

    async fn notify_registration_status(
        &self,
        status: Request<RegistrationStatus>,
    ) -> Result<Response<RegistrationStatusResponse>, Status> {
        let status = status.into_inner();
        println!("registered: {} {}", status.plugin_registered, status.error);
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}
