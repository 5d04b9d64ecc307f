//! Describes this machine to the cluster, and reports whether the cluster would admit its name and settings.

use machine::service::Service;
use masters::preflight::{Applicant, Verdict};
use node::PreflightFailure;

use super::Options;

const NAME_FIX: &str = "give another --node-name, or free the name";

/// Returns the details, such as the name and role, that this machine would send to join the cluster, for a dry run of the join. Returns
/// `None` if there is nothing that the cluster needs to check.
pub fn applicant(options: &Options) -> Option<Applicant> {
    let role = &options.role;
    let name = role.node_name.clone();
    let name = name.or_else(|| machine::node_name().ok())?;
    match role.service {
        Service::AGENT => Applicant::agent(&role.data_dir, name),
        Service::WITNESS => Some(Applicant::witness(name, options.peer_address()?)),
        _ => Applicant::master(options.master.as_ref()?, &name, options.peer_address()?),
    }
}

/// Converts the cluster's verdict on this machine to preflight failures. The list is empty if the machine would be admitted. An unknown
/// verdict is a warning.
pub fn failures(service: Service, verdict: Verdict) -> Vec<PreflightFailure> {
    let refused = |machine: &str, why: String| {
        PreflightFailure::fatal(
            format!("the cluster would refuse this {machine}: {why}"),
            "correct that, and check again",
        )
    };
    vec![match (verdict, service) {
        (Verdict::Unknown, _) => PreflightFailure::warning(
            "the master did not say whether it would admit this machine's name and settings",
            "run `xebec status` on that master, or let the start verify them",
        ),
        (Verdict::Admitted, _) => return Vec::new(),
        (Verdict::Warned(why), _) => {
            PreflightFailure::warning(why, "remove it first, or the cluster cannot lose another master")
        }
        (Verdict::NameInUse(why), _) => PreflightFailure::warning(why, NAME_FIX),
        (Verdict::Refused(why), Service::AGENT) => PreflightFailure::fatal(why, NAME_FIX),
        (Verdict::Refused(why), Service::WITNESS) => refused("witness", why),
        (Verdict::Refused(why), _) => refused("master", why),
    }]
}
