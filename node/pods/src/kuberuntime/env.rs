//! Builds a container's environment from Services, ConfigMaps, Secrets, the downward API, files in volumes and `$(VAR)` references. Its
//! only I/O is reading those files. The caller passes in all other sources.
//!
//! Upstream: `pkg/kubelet/kubelet_pods.go`.

mod file;

use std::collections::BTreeMap;
use std::path::PathBuf;

use features::Features;
use indexmap::IndexMap;
use k8s_openapi::api::core::v1::{Container, EnvVar, EnvVarSource, Pod};
use node_core::fieldref::NodeFields;
use node_core::objects::Sources;
use node_core::{fieldref, spec};
use node_network::{Protocol, ServiceInfo};

use crate::kuberuntime::expand::{MAX_BYTES, expand};

/// Why a container's environment cannot be built, in the kubelet's words.
#[derive(Debug, thiserror::Error)]
pub enum EnvError {
    #[error("configmap \"{0}\" not found")]
    ConfigMapNotFound(String),
    #[error("secret \"{0}\" not found")]
    SecretNotFound(String),
    #[error("couldn't find key {key} in {kind} {namespace}/{name}")]
    KeyNotFound { key: String, kind: &'static str, namespace: String, name: String },
    #[error("environment variable {0} has no supported source")]
    UnsupportedSource(String),
    #[error(
        "the environment and arguments are larger than 6 MiB, or than an equal share of 60 MiB for the pod's containers: mount large values as a volume"
    )]
    TooLarge,
    /// The runtime would refuse the variable too, but quote its value.
    #[error(
        "environment variable {0} has a NUL byte, as text in UTF-16 does: store it in UTF-8, or mount it as a volume"
    )]
    Nul(String),
    #[error(transparent)]
    FieldRef(#[from] fieldref::FieldRefError),
    #[error(transparent)]
    File(#[from] file::EnvFileError),
}

/// Environment variables by name, in the order of their first definition. A later definition replaces the value of an earlier one.
type Variables = IndexMap<String, String>;

fn set(variables: &mut Variables, name: &str, value: String) {
    variables.insert(name.into(), value);
}

/// The maximum total size, in bytes, of the environment variables of all of a pod's containers. Each container gets an equal share. The
/// limit is needed because the runtime keeps each container's environment in memory.
const MAX_POD_BYTES: usize = 60 << 20;

/// The remaining size budget of a container's environment and arguments, in bytes. It is needed because a small spec can expand to
/// gigabytes.
struct Size(usize);

impl Size {
    fn new(pod: &Pod) -> Self {
        Self(MAX_BYTES.min(MAX_POD_BYTES / spec::every_container(pod).count().max(1)))
    }

    fn add(&mut self, bytes: usize) -> Result<(), EnvError> {
        self.0 = self.0.checked_sub(bytes).ok_or(EnvError::TooLarge)?;
        Ok(())
    }
}

/// Returns all environment variables of a container, as pairs of name and value.
pub(crate) fn environment(
    pod: &Pod,
    container: &Container,
    sources: &Sources,
    node: &NodeFields,
    volumes: &BTreeMap<String, PathBuf>,
    features: Features,
) -> Result<Vec<(String, String)>, EnvError> {
    let services = service_variables(pod, sources);
    let (mut own, mut size) = (Variables::new(), Size::new(pod));
    for from in container.env_from.iter().flatten() {
        let prefix = from.prefix.as_deref().unwrap_or_default();
        for (key, value) in env_from(from, sources)? {
            size.add(prefix.len() + key.len() + value.len())?;
            set(&mut own, &format!("{prefix}{key}"), value);
        }
    }
    for variable in container.env.iter().flatten() {
        let value = match (&variable.value, &variable.value_from) {
            (_, Some(source)) => match &source.file_key_ref {
                Some(selector) => file::value(selector, volumes, features)?,
                None => from_source(pod, container, variable, source, sources, node)?,
            },
            (value, None) => {
                let text = value.as_deref().unwrap_or_default();
                Some(expand(text, |name| lookup(&own, name).or_else(|| lookup(&services, name))))
            }
        };
        if let Some(value) = value {
            size.add(variable.name.len() + value.len())?;
            set(&mut own, &variable.name, value);
        }
    }
    // What the pod defines itself wins over what services add.
    for (name, value) in services {
        own.entry(name).or_insert(value);
    }
    if let Some((name, _)) = own.iter().find(|(_, value)| value.contains('\0')) {
        return Err(EnvError::Nul(name.clone()));
    }
    for word in container.command.iter().chain(&container.args).flatten() {
        size.add(expand(word, |name| lookup(&own, name)).len())?;
    }
    Ok(own.into_iter().collect())
}

/// Replaces each byte that is not valid UTF-8 with U+FFFD. The kubelet passes such bytes on, and the runtime replaces them in this way when
/// it writes the container's configuration as JSON.
fn text_of(bytes: &[u8]) -> String {
    let parts = bytes.utf8_chunks();
    parts.map(|part| part.valid().to_owned() + &"\u{fffd}".repeat(part.invalid().len())).collect()
}

fn lookup(variables: &Variables, name: &str) -> Option<String> {
    variables.get(name).cloned()
}

fn env_from(
    from: &k8s_openapi::api::core::v1::EnvFromSource,
    sources: &Sources,
) -> Result<Vec<(String, String)>, EnvError> {
    if let Some(reference) = &from.config_map_ref {
        return match sources.config_maps.get(&reference.name) {
            Some(map) => Ok(map.data.clone().unwrap_or_default().into_iter().collect()),
            None if reference.optional == Some(true) => Ok(Vec::new()),
            None => Err(EnvError::ConfigMapNotFound(reference.name.clone())),
        };
    }
    let Some(reference) = &from.secret_ref else {
        return Ok(Vec::new());
    };
    match sources.secrets.get(&reference.name) {
        Some(secret) => Ok(secret.data.iter().flatten().map(|(k, v)| (k.clone(), text_of(&v.0))).collect()),
        None if reference.optional == Some(true) => Ok(Vec::new()),
        None => Err(EnvError::SecretNotFound(reference.name.clone())),
    }
}

fn from_source(
    pod: &Pod,
    container: &Container,
    variable: &EnvVar,
    source: &EnvVarSource,
    sources: &Sources,
    node: &NodeFields,
) -> Result<Option<String>, EnvError> {
    let key_not_found = |kind, name: &str, key: &str| EnvError::KeyNotFound {
        key: key.into(),
        kind,
        namespace: spec::namespace(pod).into(),
        name: name.into(),
    };
    if let Some(selector) = &source.field_ref {
        return Ok(Some(fieldref::field(pod, selector, node)?));
    }
    if let Some(selector) = &source.resource_field_ref {
        return Ok(Some(fieldref::resource(pod, selector, &container.name, node)?));
    }
    if let Some(r) = &source.config_map_key_ref {
        let optional = r.optional == Some(true);
        let Some(map) = sources.config_maps.get(&r.name) else {
            return if optional { Ok(None) } else { Err(EnvError::ConfigMapNotFound(r.name.clone())) };
        };
        return match map.data.as_ref().and_then(|d| d.get(&r.key)) {
            Some(value) => Ok(Some(value.clone())),
            None if optional => Ok(None),
            None => Err(key_not_found("ConfigMap", &r.name, &r.key)),
        };
    }
    if let Some(r) = &source.secret_key_ref {
        let optional = r.optional == Some(true);
        let Some(secret) = sources.secrets.get(&r.name) else {
            return if optional { Ok(None) } else { Err(EnvError::SecretNotFound(r.name.clone())) };
        };
        return match secret.data.as_ref().and_then(|d| d.get(&r.key)) {
            Some(value) => Ok(Some(text_of(&value.0))),
            None if optional => Ok(None),
            None => Err(key_not_found("Secret", &r.name, &r.key)),
        };
    }
    Err(EnvError::UnsupportedSource(variable.name.clone()))
}

/// Returns the environment variables, in the style of Docker links, for the Services that the pod may see.
fn service_variables(pod: &Pod, sources: &Sources) -> Variables {
    let links = pod.spec.as_ref().and_then(|s| s.enable_service_links).unwrap_or(true);
    let own_namespace = spec::namespace(pod);
    let mut variables = Variables::new();
    let is_own = |service: &ServiceInfo| links && service.namespace == own_namespace;
    let is_shadowed = sources.services.iter().any(|s| s.name == "kubernetes" && is_own(s) && !s.cluster_ips.is_empty());
    for service in &sources.services {
        let master = service.namespace == "default" && service.name == "kubernetes";
        if (master && !is_shadowed) || is_own(service) {
            one_service(service, &mut variables);
        }
    }
    variables
}

fn one_service(service: &ServiceInfo, variables: &mut Variables) {
    let (Some(first), Some(ip)) = (service.ports.first(), service.cluster_ips.first()) else {
        return;
    };
    let prefix = service.name.to_uppercase().replace('-', "_");
    let host = if ip.is_ipv6() { format!("[{ip}]") } else { ip.to_string() };
    set(variables, &format!("{prefix}_SERVICE_HOST"), ip.to_string());
    set(variables, &format!("{prefix}_SERVICE_PORT"), first.port.to_string());
    for port in service.ports.iter().filter(|p| !p.name.is_empty()) {
        let key = format!("{prefix}_SERVICE_PORT_{}", port.name.to_uppercase().replace('-', "_"));
        set(variables, &key, port.port.to_string());
    }
    for (index, port) in service.ports.iter().enumerate() {
        let protocol = match port.protocol {
            Protocol::Tcp => "TCP",
            Protocol::Udp => "UDP",
            Protocol::Sctp => "SCTP",
        };
        let url = format!("{}://{host}:{}", protocol.to_lowercase(), port.port);
        if index == 0 {
            set(variables, &format!("{prefix}_PORT"), url.clone());
        }
        let key = format!("{prefix}_PORT_{}_{protocol}", port.port);
        set(variables, &key, url);
        set(variables, &format!("{key}_PROTO"), protocol.to_lowercase());
        set(variables, &format!("{key}_PORT"), port.port.to_string());
        set(variables, &format!("{key}_ADDR"), ip.to_string());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use k8s_openapi::api::core::v1::ConfigMap;

    use super::*;
    use serde_json::{Value, json};

    fn run(container: Value, sources: &Sources) -> Result<String, EnvError> {
        let pod: Pod = serde_json::from_value(
            json!({"metadata": {"name": "p", "namespace": "n"}, "spec": {"containers": [container]}}),
        )
        .expect("a pod");
        let variables = environment(
            &pod,
            &spec::containers(&pod)[0],
            sources,
            &NodeFields::default(),
            &BTreeMap::new(),
            Features::NEWEST,
        )?;
        Ok(variables.iter().map(|(k, v)| format!("{k}={v}")).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn env_is_built_in_order_and_references_are_expanded() {
        let map: ConfigMap = serde_json::from_value(json!({"data": {"a": "1", "b": "2"}})).expect("a map");
        let sources = Sources { config_maps: [("m".to_string(), Arc::new(map))].into(), ..Default::default() };
        let container = json!({"name": "c", "envFrom": [{"prefix": "x_", "configMapRef": {"name": "m"}}],
            "env": [{"name": "x_b", "value": "3$(x_a)"}, {"name": "n", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}]});
        assert_eq!(run(container, &sources).expect("variables"), "x_a=1 x_b=31 n=p");
    }

    #[test]
    fn variable_with_a_nul_byte_is_refused_by_its_name_alone() {
        let secret = serde_json::from_value(json!({"data": {"DB_PASS": "aHVudGVyMgA="}})).expect("a Secret");
        let sources = Sources { secrets: [("s".to_string(), Arc::new(secret))].into(), ..Default::default() };
        let mut container = json!({"name": "c", "envFrom": [{"secretRef": {"name": "s"}}]});
        let error = run(container.clone(), &sources).unwrap_err().to_string();
        assert!(error.contains("DB_PASS has a NUL byte") && !error.contains("hunter2"), "{error}");
        container["env"] = json!([{"name": "DB_PASS", "value": "replaced"}]);
        assert_eq!(run(container, &sources).expect("variables"), "DB_PASS=replaced");
    }

    #[test]
    fn missing_env_source_is_an_error_unless_it_is_optional() {
        let env = |source: Value| json!({"name": "c", "env": [{"name": "v", "valueFrom": source}]});
        let check = |source, expect: Result<&str, &str>| {
            let expect = expect.map(str::to_string).map_err(str::to_string);
            assert_eq!(run(env(source), &Sources::default()).map_err(|e| e.to_string()), expect);
        };
        check(json!({"configMapKeyRef": {"name": "m", "key": "k"}}), Err("configmap \"m\" not found"));
        check(json!({"secretKeyRef": {"name": "m", "key": "k"}}), Err("secret \"m\" not found"));
        check(json!({"secretKeyRef": {"name": "m", "key": "k", "optional": true}}), Ok(""));
    }

    #[test]
    fn a_service_yields_environment_variables_for_its_cluster_ip_and_ports() {
        let service = serde_json::from_value(json!({"metadata": {"name": "my-db", "namespace": "n"},
            "spec": {"clusterIP": "10.43.0.9", "ports": [{"name": "p-q", "port": 80, "protocol": "TCP"}]}}))
        .expect("a service");
        let sources =
            Sources { services: vec![Arc::new(ServiceInfo::from_api(&service).expect("valid"))], ..Default::default() };
        assert_eq!(
            run(json!({"name": "c"}), &sources).expect("variables"),
            "MY_DB_SERVICE_HOST=10.43.0.9 MY_DB_SERVICE_PORT=80 MY_DB_SERVICE_PORT_P_Q=80 MY_DB_PORT=tcp://10.43.0.9:80 \
                MY_DB_PORT_80_TCP=tcp://10.43.0.9:80 MY_DB_PORT_80_TCP_PROTO=tcp MY_DB_PORT_80_TCP_PORT=80 \
                MY_DB_PORT_80_TCP_ADDR=10.43.0.9"
        );
    }

    #[test]
    fn environment_that_grows_exponentially_by_self_reference_is_rejected() {
        let env = vec![serde_json::json!({"name": "A", "value": "$(A)$(A)"}); 64];
        let container = serde_json::from_value(serde_json::json!({"env": env})).expect("a container");
        let built = environment(
            &Pod::default(),
            &container,
            &Sources::default(),
            &NodeFields::default(),
            &BTreeMap::new(),
            Features::NEWEST,
        );
        assert!(matches!(built, Err(EnvError::TooLarge)));
    }

    #[test]
    fn each_invalid_utf8_byte_of_an_env_value_is_replaced() {
        assert_eq!(text_of(b"a\xe2\x82b\xc3\xa4"), "a\u{fffd}\u{fffd}b\u{e4}");
    }
}
