//! Builds the firewall commands that open ports to the cluster's machines, as `docs/requirements.md` shows them. It does no I/O.
//!
//! Each command restricts the source addresses, because VXLAN has no authentication and no host outside the cluster needs the other ports.

use ipnet::IpNet;

#[derive(Debug, Clone, Copy)]
pub(super) enum Firewall {
    Ufw,
    Firewalld,
    Iptables,
    Nftables,
}

/// The range of source addresses that a suggested firewall rule allows.
#[derive(Debug, Clone, Copy)]
pub(super) struct Source {
    pub(super) is_ipv6: bool,
    /// It is unknown on a cloud machine whose address has no subnet.
    pub(super) range: Option<IpNet>,
}

impl Firewall {
    pub(super) const ALL: [Self; 4] = [Self::Ufw, Self::Firewalld, Self::Iptables, Self::Nftables];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Ufw => "ufw",
            Self::Firewalld => "firewalld",
            Self::Iptables => "iptables",
            Self::Nftables => "nftables",
        }
    }

    pub(super) fn open(self, ports: &[(u16, &str)], source: Source) -> Vec<String> {
        let range = source.range.map_or("RANGE_OF_THE_NODES".into(), |range| range.trunc().to_string());
        let (ip, version) = if source.is_ipv6 { ("ip6", "ipv6") } else { ("ip", "ipv4") };
        let mut commands = Vec::new();
        for same in ports.chunk_by(|a, b| a.1 == b.1) {
            let numbers: Vec<String> = same.iter().map(|(port, _)| port.to_string()).collect();
            let (protocol, each) = (same[0].1, numbers.iter());
            match self {
                Firewall::Ufw => commands.push(format!(
                    "ufw allow from {range} to any port {} proto {protocol}",
                    numbers.join(",")
                )),
                Firewall::Firewalld => commands.extend(each.map(|port| format!(
                    "firewall-cmd --permanent --add-rich-rule 'rule family={version} source address={range} port port={port} protocol={protocol} accept'"
                ))),
                Firewall::Iptables => commands.extend(each.map(|port| {
                    format!("{ip}tables -I INPUT -s {range} -p {protocol} --dport {port} -j ACCEPT")
                })),
                Firewall::Nftables => commands.extend(each.map(|port| {
                    format!("nft insert rule inet filter input {ip} saddr {range} {protocol} dport {port} accept")
                })),
            }
        }
        if matches!(self, Firewall::Firewalld) && !commands.is_empty() {
            commands.push("firewall-cmd --reload".into());
        }
        commands
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn firewall_commands_match_those_in_the_manual() {
        let manual = include_str!("../../../../../docs/requirements.md");
        let ports = [(6443, "tcp"), (2380, "tcp"), (10250, "tcp"), (8472, "udp")];
        let source = Source { is_ipv6: false, range: "192.0.2.7/24".parse().ok() };
        for firewall in [Firewall::Ufw, Firewall::Firewalld] {
            let block = format!("```sh\n{}\n```", firewall.open(&ports, source).join("\n"));
            assert!(manual.contains(&block), "{block}");
        }
    }
}
