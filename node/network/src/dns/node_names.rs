//! DNS records for nodes: a node's name resolves to its InternalIPs, and those resolve back to the name, as with the file `NodeHosts` of
//! k3s. It does no I/O.

use std::collections::BTreeMap;
use std::net::IpAddr;

use hickory_proto::rr::rdata::PTR;
use hickory_proto::rr::{Name, RData, Record, RecordType};

use super::outcome::Outcome;

/// The TTL of the records of node names, the same as in k3s.
const TTL_SECONDS: u32 = 30;

/// The InternalIPs of each node.
pub(super) type NodeAddresses = BTreeMap<String, Vec<IpAddr>>;

#[derive(Debug, Default)]
pub(super) struct NodeNames(BTreeMap<Name, Vec<RData>>);

impl NodeNames {
    pub(super) fn new(nodes: &NodeAddresses) -> NodeNames {
        let mut records = BTreeMap::<Name, Vec<RData>>::new();
        for (name, addresses) in nodes {
            let Ok(name) = Name::from_ascii(format!("{name}.")) else {
                continue;
            };
            for address in addresses.iter().copied() {
                records.entry(name.clone()).or_default().push(address.into());
                let pointer = RData::PTR(PTR(name.clone()));
                records.entry(address.into()).or_default().push(pointer);
            }
        }
        NodeNames(records)
    }

    /// Looks up a node's name or address. Returns `None` for other names, and for record types that a hosts file does not have, since a
    /// node may be named after a real domain.
    pub(super) fn find(&self, name: &Name, kind: RecordType) -> Option<Outcome> {
        let is_served = matches!(kind, RecordType::A | RecordType::AAAA | RecordType::PTR);
        let known = self.0.get(name).filter(|_| is_served)?;
        let wanted = known.iter().filter(|data| data.record_type() == kind);
        let record = |data: &RData| Record::from_rdata(name.clone(), TTL_SECONDS, data.clone());
        Some(Outcome::records(wanted.map(record).collect()))
    }
}
