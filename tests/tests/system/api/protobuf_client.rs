//! Tests with a client that uses only protobuf, with types that were generated from Kubernetes' own files. It sends and accepts what Go's
//! typed clients do.

use anyhow::{Context, Result, ensure};
use http::{Method, Request, StatusCode};
use http_body_util::BodyExt;
use k8s_pb::api::apps::v1::{Deployment, DeploymentSpec};
use k8s_pb::api::core::v1::{
    Container, ContainerPort, Pod, PodList, PodSpec, PodTemplateSpec, Service, ServicePort, ServiceSpec,
};
use k8s_pb::apimachinery::pkg::api::resource::Quantity;
use k8s_pb::apimachinery::pkg::apis::meta::v1::{
    DeleteOptions, LabelSelector, ObjectMeta, PartialObjectMetadataList, Status, WatchEvent,
};
use k8s_pb::apimachinery::pkg::runtime::{TypeMeta, Unknown};
use k8s_pb::apimachinery::pkg::util::intstr::IntOrString;
use k8s_pb::{HasSpec, Metadata, Resource};
use kube::Client;
use kube::client::Body;
use prost::Message;
use tests::Cluster;

const MEDIA_TYPE: &str = "application/vnd.kubernetes.protobuf";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const SERVICES: &str = "/api/v1/namespaces/default/services";

struct ProtobufClient(Client);

/// Encodes an object in Kubernetes' protobuf envelope.
fn wrap<T: Message>(api_version: &str, kind: &str, object: &T) -> Vec<u8> {
    let envelope = Unknown {
        type_meta: Some(TypeMeta { api_version: Some(api_version.into()), kind: Some(kind.into()) }),
        raw: Some(object.encode_to_vec()),
        ..Unknown::default()
    };
    [b"k8s\0".to_vec(), envelope.encode_to_vec()].concat()
}

/// Decodes Kubernetes' protobuf envelope into the kind and the object.
fn unwrap<T: Message + Default>(bytes: &[u8]) -> Result<(String, T)> {
    let bytes = bytes.strip_prefix(b"k8s\0").context("no protobuf")?;
    let envelope = Unknown::decode(bytes)?;
    let kind = envelope.type_meta.and_then(|meta| meta.kind);
    let object = T::decode(envelope.raw.unwrap_or_default().as_slice())?;
    Ok((kind.unwrap_or_default(), object))
}

impl ProtobufClient {
    async fn send(&self, method: Method, path: &str, body: Vec<u8>) -> Result<http::Response<Body>> {
        let request =
            Request::builder().method(method).uri(path).header("accept", MEDIA_TYPE).header("content-type", MEDIA_TYPE);
        Ok(self.0.send(request.body(body.into())?).await?)
    }

    async fn call<T: Message + Default>(&self, method: Method, path: &str, body: Vec<u8>) -> Result<(StatusCode, T)> {
        let response = self.send(method, path, body).await?;
        let code = response.status();
        ensure!(response.headers()["content-type"] == MEDIA_TYPE, "{response:?}");
        let body = response.into_body().collect().await?.to_bytes();
        Ok((code, unwrap(&body)?.1))
    }

    async fn create<T: Message + Default + Resource>(&self, path: &str, object: &T) -> Result<T> {
        let body = wrap(T::API_VERSION, T::KIND, object);
        let (code, created) = self.call(Method::POST, path, body).await?;
        ensure!(code == StatusCode::CREATED, "{path}: {code}");
        Ok(created)
    }

    async fn get<T: Message + Default>(&self, path: &str) -> Result<T> {
        let (code, object) = self.call(Method::GET, path, Vec::new()).await?;
        ensure!(code == StatusCode::OK, "{path}: {code}");
        Ok(object)
    }
}

fn metadata(name: &str) -> Option<ObjectMeta> {
    Some(ObjectMeta {
        name: Some(name.into()),
        labels: [("app".to_owned(), name.to_owned())].into(),
        ..ObjectMeta::default()
    })
}

fn deployment() -> Deployment {
    let container = Container {
        name: Some("web".into()),
        image: Some("web:1".into()),
        ports: vec![ContainerPort { container_port: Some(80), ..ContainerPort::default() }],
        ..Container::default()
    };
    let template = PodTemplateSpec {
        metadata: metadata("web"),
        spec: Some(PodSpec { containers: vec![container], ..PodSpec::default() }),
    };
    let selector =
        LabelSelector { match_labels: [("app".to_owned(), "web".to_owned())].into(), ..LabelSelector::default() };
    Deployment {
        metadata: metadata("web"),
        spec: Some(DeploymentSpec {
            replicas: Some(2),
            selector: Some(selector),
            template: Some(template),
            ..DeploymentSpec::default()
        }),
        ..Deployment::default()
    }
}

#[tokio::test]
async fn a_client_that_sends_and_accepts_only_protobuf_can_use_the_api() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let client = ProtobufClient(cluster.client().await?);
    let mut watch = client.send(Method::GET, "/api/v1/namespaces/default/pods?watch=1", Vec::new()).await?.into_body();

    let created = client.create(DEPLOYMENTS, &deployment()).await?;
    let spec = created.spec().context("a spec")?;
    ensure!(spec.revision_history_limit == Some(10), "{spec:?}");
    let strategy = spec.strategy.as_ref().and_then(|s| s.rolling_update.as_ref());
    let surge = strategy.and_then(|s| s.max_surge.as_ref());
    let quarter = IntOrString { r#type: Some(1), int_val: Some(0), str_val: Some("25%".into()) };
    ensure!(surge == Some(&quarter), "{strategy:?}");

    // Both pods come with the watch, as the controller makes them.
    both_pods_are_told(&mut watch).await?;
    let pods: PodList = client.get("/api/v1/namespaces/default/pods").await?;
    ensure!(pods.items.len() == 2, "{pods:?}");
    let owner = pods.items[0].metadata().context("metadata")?.owner_references.first();
    ensure!(owner.is_some_and(|owner| owner.controller == Some(true)), "{owner:?}");

    let service = Service {
        metadata: metadata("web"),
        spec: Some(ServiceSpec {
            ports: vec![ServicePort { port: Some(80), ..ServicePort::default() }],
            ..ServiceSpec::default()
        }),
        ..Service::default()
    };
    let created = client.create(SERVICES, &service).await?;
    let spec = created.spec.context("a spec")?;
    let target = spec.ports[0].target_port.as_ref();
    ensure!(target.is_some_and(|port| port.int_val == Some(80)), "{target:?}");

    removal(&client).await?;
    rejections(&client).await
}

async fn both_pods_are_told(watch: &mut Body) -> Result<()> {
    let mut stream: Vec<u8> = Vec::new();
    let mut seen = 0;
    while seen < 2 {
        let frame = watch.frame().await.context("the watch goes on")??;
        stream.extend_from_slice(frame.data_ref().context("data")?);
        while let Some((length, rest)) = stream.split_first_chunk::<4>() {
            let length = u32::from_be_bytes(*length) as usize;
            let Some(event) = rest.get(..length) else {
                break;
            };
            let event = WatchEvent::decode(event)?;
            let object = event.object.and_then(|object| object.raw);
            let (kind, pod) = unwrap::<Pod>(&object.context("an object")?)?;
            let image = pod.spec.context("a spec")?.containers.remove(0).image;
            ensure!(kind == "Pod" && image.as_deref() == Some("web:1"));
            seen += usize::from(event.r#type.as_deref() == Some("ADDED"));
            stream.drain(..4 + length);
        }
    }
    Ok(())
}

async fn removal(client: &ProtobufClient) -> Result<()> {
    let path = format!("{DEPLOYMENTS}/web");
    let options = DeleteOptions { propagation_policy: Some("Foreground".into()), ..DeleteOptions::default() };
    let body = wrap("apps/v1", "DeleteOptions", &options);
    let (code, deleted) = client.call::<Deployment>(Method::DELETE, &path, body).await?;
    let finalizers = &deleted.metadata().context("metadata")?.finalizers;
    ensure!(code.is_success() && finalizers == &["foregroundDeletion"], "{finalizers:?}");
    let services = client.0.send(
        Request::get(SERVICES)
            .header("accept", format!("{MEDIA_TYPE};as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"))
            .body(Body::empty())?,
    );
    let list = services.await?.into_body().collect().await?.to_bytes();
    let (kind, list) = unwrap::<PartialObjectMetadataList>(&list)?;
    let mut items = list.items.iter().filter_map(|item| item.metadata.as_ref());
    let is_there = items.any(|metadata| metadata.name.as_deref() == Some("web"));
    ensure!(kind == "PartialObjectMetadataList" && is_there, "{list:?}");
    Ok(())
}

async fn rejections(client: &ProtobufClient) -> Result<()> {
    let path = format!("{DEPLOYMENTS}/missing");
    let (code, status) = client.call::<Status>(Method::GET, &path, Vec::new()).await?;
    ensure!(code == StatusCode::NOT_FOUND && status.code == Some(404), "{status:?}");
    ensure!(status.reason.as_deref() == Some("NotFound"), "{status:?}");
    let mut invalid = deployment();
    let template = invalid.spec.as_mut().and_then(|spec| spec.template.as_mut());
    let spec = template.and_then(|template| template.spec.as_mut()).context("a spec")?;
    let cpu = Quantity { string: Some("-1".into()) };
    spec.containers[0].resources = Some(k8s_pb::api::core::v1::ResourceRequirements {
        limits: [("cpu".to_owned(), cpu)].into(),
        ..Default::default()
    });
    let body = wrap("apps/v1", "Deployment", &invalid);
    let (code, status) = client.call::<Status>(Method::POST, DEPLOYMENTS, body).await?;
    let causes = status.details.context("details")?.causes;
    ensure!(code == StatusCode::UNPROCESSABLE_ENTITY && !causes.is_empty(), "{causes:?}");
    Ok(())
}
