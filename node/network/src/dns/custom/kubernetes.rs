//! The CoreDNS directive `kubernetes`, which serves the cluster's DNS names under additional domains too.

use hickory_proto::rr::{Name, RecordType};

use super::{ClusterLookup, ConfigError, Context, Directive};
use crate::dns::outcome::Outcome;

#[derive(Debug, Default)]
pub(super) struct Kubernetes {
    /// The DNS zones that the Corefile directive `kubernetes` lists, without the root zone and the reverse zones.
    domains: Vec<Name>,
}

impl Kubernetes {
    pub(super) fn read(directive: &Directive, context: &mut Context<'_>) -> Result<Kubernetes, ConfigError> {
        let mut domains = context.zones_or_own(&directive.arguments())?;
        domains.retain(|zone| zone.iter().next_back().is_some_and(|label| label != b"arpa"));
        let is_reverse = |zone: &&str| zone.trim_end_matches('.').ends_with(".arpa");
        for option in &directive.block {
            match (option.name.as_str(), option.arguments().as_slice()) {
                // The options of k3s' Corefile, which are always on.
                ("pods", ["insecure"]) => {}
                ("fallthrough", zones @ [_, ..]) if zones.iter().all(is_reverse) => {}
                _ => context.unsupported(option),
            }
        }
        Ok(Kubernetes { domains })
    }

    /// Resolves `name` from the cluster's DNS records. The name may be under the cluster's own `domain`, or under one of the additional
    /// domains that the `kubernetes` directive lists. In both cases, the targets of SRV records in the answer are names under `domain`.
    pub(super) fn answer(&self, name: &Name, domain: &Name, cluster: ClusterLookup<'_>) -> Option<Outcome> {
        let further = self.domains.iter().find(|zone| zone.zone_of(name));
        let Some(zone) = further.filter(|_| !domain.zone_of(name)) else {
            return cluster(name);
        };
        let labels = name.iter().take(name.iter().len() - zone.iter().len());
        let own = Name::from_labels(labels).ok()?.append_domain(domain).ok()?;
        let mut outcome = cluster(&own)?;
        if let Outcome::Answer(answer) = &mut outcome {
            answer.answers.iter_mut().for_each(|record| record.name = name.clone());
            let authorities = answer.authorities.iter_mut();
            let starts = authorities.filter(|record| record.record_type() == RecordType::SOA);
            starts.for_each(|record| record.name = zone.clone());
        }
        Some(outcome)
    }
}
