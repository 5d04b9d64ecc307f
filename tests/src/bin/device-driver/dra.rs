//! The DRA driver. It publishes one ResourceSlice, and prepares a device by writing a CDI spec. A device that is prepared for a second
//! claim is noted in the journal as a `CONFLICT`.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use futures::stream::{BoxStream, StreamExt};
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceSlice};
use kube::api::{Api, Patch, PatchParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};
use serde_json::json;
use tonic::transport::Server;
use tonic::{Request, Response, Status};
use xebec_proto::dra::health;
use xebec_proto::dra::health::dra_resource_health_server::{DraResourceHealth, DraResourceHealthServer};
use xebec_proto::dra::v1 as pb;
use xebec_proto::dra::v1::dra_plugin_server::{DraPlugin, DraPluginServer};
use xebec_proto::pluginregistration as registration;
use xebec_proto::pluginregistration::registration_server::{Registration, RegistrationServer};

use crate::{Data, listen};

const CDI_DIRECTORY: &str = "/var/run/cdi";
/// How long a health report stays valid, in seconds. It is long, because health is reported only when it changes.
const HEALTH_TIMEOUT_SECONDS: i64 = 3600;

#[derive(Clone)]
pub struct Driver {
    name: String,
    data: Data,
    /// The node's name, which is also the name of the resource pool.
    node: String,
    client: Client,
}

impl Driver {
    pub async fn new(name: &str, data: Data, node: &str, kubeconfig: &Path) -> Result<Driver> {
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let kubeconfig = Kubeconfig::read_from(kubeconfig)?;
        let options = KubeConfigOptions::default();
        let config = Config::from_custom_kubeconfig(kubeconfig, &options).await?;
        Ok(Driver { name: name.into(), data, node: node.into(), client: Client::try_from(config)? })
    }

    /// Publishes the ResourceSlice, and serves all of the driver's services on its registration socket.
    pub async fn run(self, kubelet: &Path) -> Result<()> {
        self.publish().await?;
        let socket = kubelet.join(format!("plugins_registry/{}-reg.sock", self.name));
        let server = Server::builder()
            .add_service(RegistrationServer::new(self.clone()))
            .add_service(DraResourceHealthServer::new(self.clone()))
            .add_service(DraPluginServer::new(self));
        Ok(server.serve_with_incoming(listen(&socket)?).await?)
    }

    async fn publish(&self) -> Result<()> {
        let devices = self.data.devices().into_iter();
        let devices: Vec<_> = devices.map(|(name, _)| json!({"name": name})).collect();
        let name = format!("{}-{}", self.node, self.name);
        let slice = json!({
            "apiVersion": "resource.k8s.io/v1",
            "kind": "ResourceSlice",
            "metadata": {"name": name},
            "spec": {
                "driver": self.name,
                "nodeName": self.node,
                "pool": {"name": self.node, "generation": 1, "resourceSliceCount": 1},
                "devices": devices,
            },
        });
        let slices: Api<ResourceSlice> = Api::all(self.client.clone());
        let params = PatchParams::apply(&self.name);
        slices.patch(&name, &params, &Patch::Apply(slice)).await?;
        Ok(())
    }

    /// Returns the path of a device's CDI spec file. That file names the claim that the device was prepared for, so that the driver still
    /// knows the claim after a restart.
    fn spec(&self, device: &str) -> PathBuf {
        Path::new(CDI_DIRECTORY).join(format!("{}-{device}.json", self.name))
    }

    async fn prepare(&self, claim: &pb::Claim) -> Result<Vec<pb::Device>> {
        let claims: Api<ResourceClaim> = Api::namespaced(self.client.clone(), &claim.namespace);
        let object = claims.get(&claim.name).await?;
        ensure!(object.metadata.uid.as_ref() == Some(&claim.uid), "replaced");
        let allocation = object.status.and_then(|status| status.allocation?.devices?.results);
        let (kind, mut devices) = (format!("{}/device", self.name), Vec::new());
        for result in allocation.context("not allocated")? {
            let name = result.device;
            let path = self.spec(&name);
            if std::fs::read_to_string(&path).is_ok_and(|spec| !spec.contains(&claim.uid)) {
                self.data.note(&format!("CONFLICT {name}"));
            }
            let edits = json!({
                "env": [format!("DEVICES={name}"), format!("CLAIM={}", claim.uid)],
                "deviceNodes": [{"path": format!("/dev/{name}"), "hostPath": "/dev/zero"}],
            });
            let spec = json!({
                "cdiVersion": "0.5.0",
                "kind": kind,
                "devices": [{"name": name, "containerEdits": edits}],
            });
            std::fs::create_dir_all(CDI_DIRECTORY)?;
            std::fs::write(path.with_extension("part"), spec.to_string())?;
            std::fs::rename(path.with_extension("part"), path)?;
            self.data.note(&format!("Prepare {} {name}", claim.name));
            devices.push(pb::Device {
                request_names: vec![result.request],
                pool_name: result.pool,
                cdi_device_ids: vec![format!("{kind}={name}")],
                device_name: name,
                share_id: None,
            });
        }
        Ok(devices)
    }

    fn unprepare(&self, claim: &pb::Claim) -> Result<()> {
        for (name, _) in self.data.devices() {
            let path = self.spec(&name);
            if std::fs::read_to_string(&path).is_ok_and(|spec| spec.contains(&claim.uid)) {
                std::fs::remove_file(path)?;
                self.data.note(&format!("Unprepare {} {name}", claim.name));
            }
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl Registration for Driver {
    async fn get_info(
        &self,
        _: Request<registration::InfoRequest>,
    ) -> Result<Response<registration::PluginInfo>, Status> {
        Ok(Response::new(registration::PluginInfo {
            r#type: "DRAPlugin".into(),
            name: self.name.clone(),
            endpoint: String::new(),
            supported_versions: vec!["v1.DRAPlugin".into()],
        }))
    }

    async fn notify_registration_status(
        &self,
        request: Request<registration::RegistrationStatus>,
    ) -> Result<Response<registration::RegistrationStatusResponse>, Status> {
        self.data.note(&format!("{:?}", request.get_ref()));
        Ok(Response::new(registration::RegistrationStatusResponse {}))
    }
}

#[tonic::async_trait]
impl DraPlugin for Driver {
    async fn node_prepare_resources(
        &self,
        request: Request<pb::NodePrepareResourcesRequest>,
    ) -> Result<Response<pb::NodePrepareResourcesResponse>, Status> {
        let mut response = pb::NodePrepareResourcesResponse::default();
        for claim in request.into_inner().claims {
            let (devices, error) = match self.prepare(&claim).await {
                Ok(devices) => (devices, String::new()),
                Err(error) => (Vec::new(), format!("{error:#}")),
            };
            let result = pb::NodePrepareResourceResponse { devices, error };
            response.claims.insert(claim.uid, result);
        }
        Ok(Response::new(response))
    }

    async fn node_unprepare_resources(
        &self,
        request: Request<pb::NodeUnprepareResourcesRequest>,
    ) -> Result<Response<pb::NodeUnprepareResourcesResponse>, Status> {
        let mut response = pb::NodeUnprepareResourcesResponse::default();
        for claim in request.into_inner().claims {
            let error = self.unprepare(&claim).err().map(|error| error.to_string());
            let error = error.unwrap_or_default();
            let result = pb::NodeUnprepareResourceResponse { error };
            response.claims.insert(claim.uid, result);
        }
        Ok(Response::new(response))
    }
}

#[tonic::async_trait]
impl DraResourceHealth for Driver {
    type NodeWatchResourcesStream = BoxStream<'static, Result<health::NodeWatchResourcesResponse, Status>>;

    async fn node_watch_resources(
        &self,
        _: Request<health::NodeWatchResourcesRequest>,
    ) -> Result<Response<Self::NodeWatchResourcesStream>, Status> {
        let pool = self.node.clone();
        let reports = self.data.watch().map(move |devices| {
            let report = |(device_name, is_healthy)| {
                let (status, message) = if is_healthy {
                    (health::HealthStatus::Healthy, "")
                } else {
                    (health::HealthStatus::Unhealthy, "overheated")
                };
                health::DeviceHealth {
                    device: Some(health::DeviceIdentifier { pool_name: pool.clone(), device_name }),
                    health: status.into(),
                    health_check_timeout_seconds: HEALTH_TIMEOUT_SECONDS,
                    message: message.into(),
                    last_updated_time: 0,
                }
            };
            let devices = devices.into_iter().map(report).collect();
            health::NodeWatchResourcesResponse { devices }
        });
        Ok(Response::new(reports.map(Ok).boxed()))
    }
}
