//! Table-driven tests of the defaulting and validation of Services.

use super::*;
use crate::check::{created, stored, updated};

fn service(spec: Value) -> Value {
    json!({"metadata": {"name": "web"}, "spec": spec})
}

#[test]
fn service_defaults_match_upstream() {
    let object = stored(&Service, service(json!({"selector": {"a": "b"}, "ports": [{"port": 80}]})));
    assert_eq!(
        object["spec"],
        json!({"selector": {"a": "b"}, "ports": [{"port": 80, "protocol": "TCP", "targetPort": 80}],
            "sessionAffinity": "None", "type": "ClusterIP", "internalTrafficPolicy": "Cluster"})
    );
    let node = stored(&Service, service(json!({"type": "NodePort", "ports": [{"port": 80, "targetPort": "http"}]})));
    assert_eq!(node["spec"]["externalTrafficPolicy"], "Cluster");
    assert_eq!(node["spec"]["ports"][0]["targetPort"], "http");
    let headless = stored(&Service, service(json!({"clusterIP": "None"})));
    assert_eq!(headless["spec"]["clusterIPs"], json!(["None"]));
    let mut balanced =
        json!({"spec": {"type": "LoadBalancer"}, "status": {"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}}});
    Service.default(&mut balanced);
    assert_eq!(balanced["status"]["loadBalancer"]["ingress"][0]["ipMode"], "VIP");
}

#[test]
fn service_validation_errors_match_upstream() {
    for (spec, expected) in [
        (json!({}), "ports: Required value"),
        (
            json!({"ports": [{"port": 0}]}),
            "ports[0].port: Invalid value: 0: must be between 1 and 65535, inclusive\
             ports[0].targetPort: Invalid value: 0: must be between 1 and 65535, inclusive",
        ),
        (json!({"ports": [{"port": 1}, {"port": 2}]}), "ports[0].name: Required valueports[1].name: Required value"),
        (
            json!({"ports": [{"name": "a", "port": 1}, {"name": "b", "port": 1}]}),
            "ports[1]: Duplicate value: {\"Name\":\"\",\"Protocol\":\"TCP\",\"AppProtocol\":null,\"Port\":1,\"TargetPort\":0,\
             \"NodePort\":0}",
        ),
        (
            json!({"type": "Other", "ports": [{"port": 1}]}),
            "type: Unsupported value: \"Other\": supported values: \"ClusterIP\", \"ExternalName\", \"LoadBalancer\", \"NodePort\"",
        ),
        (
            json!({"ports": [{"port": 1, "nodePort": 30000}]}),
            "ports[0].nodePort: Forbidden: may not be used when `type` is 'ClusterIP'",
        ),
        (json!({"type": "ExternalName"}), "externalName: Required value"),
        (
            json!({"ports": [{"port": 1}], "loadBalancerSourceRanges": ["10.0.0.0/8"]}),
            "LoadBalancerSourceRanges: Forbidden: may only be used when `type` is 'LoadBalancer'",
        ),
        (
            json!({"type": "LoadBalancer", "ports": [{"port": 1}], "loadBalancerClass": "/a"}),
            "loadBalancerClass: Invalid value: \"/a\": prefix part must be non-empty",
        ),
        // Invalid addresses are the only errors reported, since they are allocated first.
        (
            json!({"clusterIPs": ["10.0.0.1"]}),
            "clusterIPs: Invalid value: [\"10.0.0.1\"]: must be empty when `clusterIP` is not specified",
        ),
        (
            json!({"clusterIP": "10.0.0.1", "clusterIPs": ["10.0.0.1", "10.0.0.2"]}),
            "clusterIPs: Invalid value: [\"10.0.0.1\",\"10.0.0.2\"]: may specify no more than one IP for each IP family",
        ),
        (
            json!({"clusterIP": "10.0.0.1", "ipFamilies": ["IPv6"]}),
            "clusterIPs[0]: Invalid value: \"10.0.0.1\": expected an IPv6 value as indicated by `ipFamilies[0]`",
        ),
    ] {
        let errors = created(&Service, service(spec)).concat();
        assert_eq!(errors.replace("spec.", ""), expected);
    }
}

#[test]
fn service_updates_keep_allocated_addresses_and_ports() {
    let allocated = json!({"type": "NodePort", "clusterIP": "10.43.0.9", "ports": [{"port": 80, "nodePort": 30080}]});
    let old = stored(&Service, service(allocated));
    let mut new = service(json!({"type": "NodePort", "ports": [{"port": 81}, {"name": "b", "port": 80}]}));
    Service.default(&mut new);
    Service.prepare_update(&mut new, &old);
    assert_eq!(new["spec"]["clusterIPs"], json!(["10.43.0.9"]));
    assert_eq!(new["spec"]["ports"][0]["nodePort"], 30080);
    assert!(new["spec"]["ports"][1].get("nodePort").is_none());

    let mut cluster = old.clone();
    cluster["spec"]["type"] = "ClusterIP".into();
    assert_eq!(updated(&Service, cluster, &old), [""; 0]);

    let mut moved = old.clone();
    moved["spec"]["clusterIP"] = "10.43.0.10".into();
    assert_eq!(
        updated(&Service, moved, &old),
        ["spec.clusterIPs[0]: Invalid value: [\"10.43.0.10\"]: may not change once set"]
    );
}

#[test]
fn changing_the_service_type_drops_the_fields_of_the_old_type() {
    let external = json!({"externalIPs": ["198.51.100.7"], "ports": [{"port": 80}]});
    let old = stored(&Service, service(external));
    let mut inner = old.clone();
    inner["spec"]["externalIPs"] = json!([]);
    assert_eq!(updated(&Service, inner, &old), [""; 0]);

    let balanced = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": 30951,
        "loadBalancerClass": "a.io/b", "clusterIP": "10.43.0.9", "ports": [{"port": 80, "nodePort": 30080}]});
    let old = stored(&Service, service(balanced));
    let mut alias = old.clone();
    alias["spec"]["type"] = "ExternalName".into();
    alias["spec"]["externalName"] = "a.example".into();
    Service.prepare_update(&mut alias, &old);
    assert_eq!(
        alias["spec"],
        json!({"type": "ExternalName", "externalName": "a.example", "sessionAffinity": "None",
            "ports": [{"port": 80, "protocol": "TCP", "targetPort": 80}]})
    );
}

#[test]
fn load_balancer_ingress_points_must_be_addresses_or_host_names() {
    for (point, expected) in [
        (json!({"ip": "10.0.0.1", "ipMode": "VIP"}), ""),
        (json!({"hostname": "a.example"}), ""),
        (
            json!({"ip": "x", "ipMode": "VIP"}),
            "ip: Invalid value: \"x\": must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)",
        ),
        (json!({"ipMode": "VIP"}), "ipMode: Forbidden: may not be specified when `ip` is not set"),
        (
            json!({"ip": "10.0.0.1", "ipMode": ""}),
            "ipMode: Unsupported value: \"\": supported values: \"Proxy\", \"VIP\"",
        ),
        (
            json!({"hostname": "10.0.0.1"}),
            "hostname: Invalid value: \"10.0.0.1\": must be a DNS name, not an IP address",
        ),
    ] {
        let object = json!({"spec": {"type": "LoadBalancer"}, "status": {"loadBalancer": {"ingress": [point]}}});
        let mut errors = Errors::new();
        Service.validate_status_update(&object, &object, &mut errors);
        let texts: String = errors.iter().map(ToString::to_string).collect();
        assert_eq!(texts.replace("status.loadBalancer.ingress[0].", ""), expected);
    }
}

#[test]
fn service_fields_without_effect_cause_warnings() {
    for (spec, expected) in [
        (json!({"ports": [{"port": 80}]}), vec![]),
        (
            json!({"clusterIP": "None", "externalIPs": ["198.51.100.7"]}),
            vec!["spec.externalIPs is ignored for headless services"],
        ),
        (
            json!({"externalIPs": ["198.51.100.7"], "trafficDistribution": "PreferClose"}),
            vec![
                "spec.externalIPs is deprecated and may no longer be implemented in some clusters",
                "spec.trafficDistribution: \"PreferClose\" is deprecated; use \"PreferSameZone\"",
            ],
        ),
        (json!({"externalName": "a"}), vec!["spec.externalName is ignored when spec.type is not \"ExternalName\""]),
    ] {
        let object = stored(&Service, service(spec));
        assert_eq!(Service.warnings(&object, None), expected);
    }
}
