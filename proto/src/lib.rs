//! The wire formats that Xebec uses, as code generated from the `.proto` files beside this crate. The crate contains nothing else.
//!
//! Messages of etcd's API also have their proto3 JSON form, as serde's `Serialize` and `Deserialize`.

#![allow(clippy::all, clippy::too_many_lines, missing_docs)]

/// Users, roles and permissions of etcd's v3 API.
pub mod authpb {
    tonic::include_proto!("authpb");
    include!(concat!(env!("OUT_DIR"), "/authpb.serde.rs"));
}

/// Keys and events of etcd's v3 API.
pub mod mvccpb {
    tonic::include_proto!("mvccpb");
    include!(concat!(env!("OUT_DIR"), "/mvccpb.serde.rs"));
}

/// Services and messages of etcd's v3 API.
pub mod etcdserverpb {
    tonic::include_proto!("etcdserverpb");
    include!(concat!(env!("OUT_DIR"), "/etcdserverpb.serde.rs"));
}

/// Locks as a service of etcd's v3 API.
pub mod v3lockpb {
    tonic::include_proto!("v3lockpb");
    include!(concat!(env!("OUT_DIR"), "/v3lockpb.serde.rs"));
}

/// Elections as a service of etcd's v3 API.
pub mod v3electionpb {
    tonic::include_proto!("v3electionpb");
    include!(concat!(env!("OUT_DIR"), "/v3electionpb.serde.rs"));
}

/// gRPC's health checking protocol.
pub mod grpc_health_v1 {
    tonic::include_proto!("grpc.health.v1");
}

/// The Container Storage Interface: identity, controller and node services of volume drivers.
pub mod csi {
    tonic::include_proto!("csi.v1");
}

/// The plugin registration API, through which plugins such as CSI drivers register with the node agent.
pub mod pluginregistration {
    tonic::include_proto!("pluginregistration");
}

/// The device plugin API.
pub mod deviceplugin {
    tonic::include_proto!("v1beta1");
}

/// The pod-resources API, which monitoring agents and network plugins query.
pub mod podresources {
    tonic::include_proto!("v1");
}

/// The pods API, from which programs on a node read its pods.
pub mod pods {
    include!(concat!(env!("OUT_DIR"), "/pods/v1alpha1.rs"));
}

/// The API that a DRA driver serves on a node.
pub mod dra {
    pub mod v1 {
        tonic::include_proto!("k8s.io.kubelet.pkg.apis.dra.v1");
    }

    pub mod v1beta1 {
        tonic::include_proto!("k8s.io.kubelet.pkg.apis.dra.v1beta1");
    }

    pub mod health {
        tonic::include_proto!("v1alpha1");
    }
}
