//! The notes of docs/upgrade-notes.md that objects or machines can decide. Each note lists what it affects.

mod dns;
mod load_balancers;
mod objects;

use std::time::SystemTime;

use anyhow::{Context, Result};
use futures::future::BoxFuture;
use kube::Client;
use masters::version::Version;
use serde_json::Value;

use super::remote::Remote;

const V0_5: Version = Version::new(0, 5, 0);
const V0_6: Version = Version::new(0, 6, 0);
const V0_7: Version = Version::new(0, 7, 0);

/// A change of behaviour that can harm a cluster which is not prepared for it.
struct Note {
    /// The first version with the new behaviour.
    since: Version,
    /// Whether what it affects would surely break. Such a note stops an upgrade, and the others are only shown.
    stops: bool,
    text: &'static str,
    affects: Affects,
}

enum Affects {
    /// The objects at these paths for which the function holds.
    Objects(&'static [&'static str], fn(&Value) -> bool),
    /// The objects that the function finds.
    Found(fn(&Client) -> BoxFuture<'_, Result<Vec<String>>>),
    /// The lines that this step of `steps.sh` prints on a machine.
    Machines(&'static str),
    /// What the function finds in the output of this step.
    Output(&'static str, fn(&str) -> Vec<String>),
}

static NOTES: &[Note] = &[
    Note {
        since: V0_5,
        stops: true,
        text: "an expired CA is no longer trusted, so renew the caBundle of",
        affects: Affects::Objects(
            &[
                "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations",
                "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
                "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
                "/apis/apiregistration.k8s.io/v1/apiservices",
            ],
            |object| objects::has_expired_ca_bundle(object, SystemTime::now()),
        ),
    },
    Note {
        since: V0_5,
        stops: true,
        text: "a pull Secret must have the type kubernetes.io/dockerconfigjson, so create these again",
        affects: Affects::Found(|client| Box::pin(objects::ignored_pull_secrets(client))),
    },
    Note {
        since: V0_5,
        stops: true,
        text: "a separate agent at a master's address needs the label node-restriction.kubernetes.io/xebec-master=true",
        affects: Affects::Found(|client| Box::pin(objects::nodes_at_masters(client))),
    },
    Note {
        since: V0_5,
        stops: false,
        text: "the DNS forwards from the last address of a podCIDR, so a policy for a resolver must admit kube-dns",
        affects: Affects::Found(|client| Box::pin(objects::policies_for_resolvers(client))),
    },
    Note {
        since: V0_5,
        stops: false,
        text: "a read-only claim makes a local disk read-only for all pods, so set readOnly on the volumeMounts of",
        affects: Affects::Found(|client| Box::pin(objects::local_volumes_with_both_modes(client))),
    },
    Note {
        since: V0_5,
        stops: false,
        text: "update and patch no longer stand in for each other on the subresources of resourceclaims, so check",
        affects: Affects::Objects(
            &["/apis/rbac.authorization.k8s.io/v1/clusterroles", "/apis/rbac.authorization.k8s.io/v1/roles"],
            objects::lacks_a_verb_for_claims,
        ),
    },
    Note {
        since: V0_5,
        stops: false,
        text: "bandwidth annotations take effect when these pods are created again",
        affects: Affects::Objects(&["/api/v1/pods"], objects::has_bandwidth_limit),
    },
    Note {
        since: V0_5,
        stops: false,
        text: "only users who may write the Secrets of kube-system can run helm on the releases of",
        affects: Affects::Objects(&["/apis/helm.cattle.io/v1/helmcharts"], objects::releases_into_another_namespace),
    },
    Note {
        since: V0_5,
        stops: true,
        text: "each value of a repeated address flag counts, so remove the first of",
        affects: Affects::Machines("repeated-flags"),
    },
    Note {
        since: V0_6,
        stops: false,
        text: "these quotas also limit the number of Roles and RoleBindings",
        affects: Affects::Objects(&["/api/v1/resourcequotas"], objects::limits_roles),
    },
    Note {
        since: V0_6,
        stops: false,
        text: "the host's rules always come before Xebec's, so check that these match no traffic that pods need",
        affects: Affects::Machines("forwarding-rules"),
    },
    Note {
        since: V0_6,
        stops: false,
        text: "the node archive has a containerd with security fixes, so unpack it over the old one",
        affects: Affects::Machines("node-archive"),
    },
    Note {
        since: V0_6,
        stops: true,
        text: "a master with peers does not start without its server token, and a sole one replaces it, so put back",
        affects: Affects::Machines("missing-token"),
    },
    Note {
        since: V0_6,
        stops: true,
        text: "a new pod can have at most 10,000 environment variables, so these could not be replaced",
        affects: Affects::Objects(&["/api/v1/pods"], objects::has_too_many_variables),
    },
    Note {
        since: V0_7,
        stops: false,
        text: "validating admission sees a Service's cluster IPs, IP families and node ports, so check",
        affects: Affects::Objects(
            &[
                "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies",
                "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
            ],
            objects::validates_services,
        ),
    },
    Note {
        since: V0_7,
        stops: false,
        text: "a custom resource has the fields and defaults of the version that it is stored in, which may be older for",
        affects: Affects::Objects(
            &["/apis/apiextensions.k8s.io/v1/customresourcedefinitions"],
            objects::has_older_objects_and_no_webhook,
        ),
    },
    Note {
        since: V0_7,
        stops: false,
        text: "the mirrors of registries.yaml also apply to a registry that has only certificates in",
        affects: Affects::Machines("docker-certificates"),
    },
    Note {
        since: V0_7,
        stops: true,
        text: "k3s' labels enablelb and lbpool choose the nodes of a load balancer, so correct or remove them for",
        affects: Affects::Found(|client| Box::pin(load_balancers::that_lose_nodes(client))),
    },
    Note {
        since: V0_7,
        stops: true,
        text: "the cluster DNS fails the names whose acl or encryption it cannot apply, so run CoreDNS or change",
        affects: Affects::Found(|client| Box::pin(dns::rejections(client))),
    },
    Note {
        since: V0_7,
        stops: false,
        text: "`forward tls://` takes effect, so check that every node reaches (by default on port 853) and trusts the resolvers of",
        affects: Affects::Found(|client| Box::pin(dns::forwards_over_tls(client))),
    },
    Note {
        since: V0_7,
        stops: false,
        text: "a node with --self-fence needs the kernel's softdog, and resets if its pods cannot be stopped; check",
        affects: Affects::Machines("self-fence"),
    },
    Note {
        since: V0_7,
        stops: true,
        text: "these denials now hold for pods too, so make sure that they match no traffic that pods need",
        affects: Affects::Output("filter-tables", |tables| {
            tables.split_inclusive("\nCOMMIT").flat_map(node_network::passed_denials).collect()
        }),
    },
];

/// One object, or one fact about a machine, that a note affects.
#[derive(Debug, PartialEq, Eq)]
pub struct Finding {
    pub stops: bool,
    pub note: String,
    pub subject: String,
}

impl Note {
    fn finding(&self, subject: String) -> Finding {
        Finding { stops: self.stops, note: format!("From Xebec {} on, {}", self.since, self.text), subject }
    }
}

/// Returns the notes of the versions after `from`, up to `to`.
fn between(from: &Version, to: &Version) -> impl Iterator<Item = &'static Note> {
    NOTES.iter().filter(move |note| *from < note.since && note.since <= *to)
}

pub async fn of_objects(client: &Client, from: &Version, to: &Version) -> Result<Vec<Finding>> {
    const FAILED: &str = "cannot check the upgrade notes";
    let mut findings = Vec::new();
    for note in between(from, to) {
        let mut subjects = Vec::new();
        match note.affects {
            Affects::Objects(paths, is_affected) => {
                for path in paths {
                    subjects.extend(objects::matching(client, path, is_affected).await.context(FAILED)?);
                }
            }
            Affects::Found(find) => subjects = find(client).await.context(FAILED)?,
            Affects::Machines(_) | Affects::Output(..) => {}
        }
        findings.extend(subjects.into_iter().map(|subject| note.finding(subject)));
    }
    Ok(findings)
}

pub async fn of_machine(remote: Remote<'_>, from: &Version, to: &Version) -> Result<Vec<Finding>> {
    let mut findings = Vec::new();
    for note in between(from, to) {
        let lines = match note.affects {
            Affects::Machines(step) => remote.lines(&[step]).await?,
            Affects::Output(step, find) => find(&remote.lines(&[step]).await?.join("\n")),
            Affects::Objects(..) | Affects::Found(_) => continue,
        };
        findings.extend(lines.iter().map(|line| note.finding(format!("{}: {line}", remote.machine.name))));
    }
    Ok(findings)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The automatic rollback would start 0.5, which makes a new token. The saved one would then open no later snapshot.
    #[test]
    fn missing_server_token_stops_the_upgrade_to_0_6() {
        let (from, to) = (V0_5, V0_6);
        let mut notes = between(&from, &to);
        assert!(notes.any(|note| note.stops && matches!(note.affects, Affects::Machines("missing-token"))));
    }
}
