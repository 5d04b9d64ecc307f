//! The rows of the table: the firewalls of the nodes, each with its owner's denials and with what the manual asks for.

use anyhow::Result;
use tests::{Host, Process, Ufw, firewall_commands_for, run};

use super::site::{DENIED_PORT, Family, IPV4, IPV6, Site, sh};

/// What Docker 28 adds to the table `filter`.
const DOCKER: &str = "
:FORWARD DROP
:DOCKER -
:DOCKER-BRIDGE -
:DOCKER-CT -
:DOCKER-FORWARD -
:DOCKER-ISOLATION-STAGE-1 -
:DOCKER-ISOLATION-STAGE-2 -
:DOCKER-USER -
-A FORWARD -j DOCKER-USER
-A FORWARD -j DOCKER-FORWARD
-A DOCKER ! -i docker0 -o docker0 -j DROP
-A DOCKER-BRIDGE -o docker0 -j DOCKER
-A DOCKER-CT -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A DOCKER-FORWARD -j DOCKER-CT
-A DOCKER-FORWARD -j DOCKER-ISOLATION-STAGE-1
-A DOCKER-FORWARD -j DOCKER-BRIDGE
-A DOCKER-FORWARD -i docker0 -j ACCEPT
-A DOCKER-ISOLATION-STAGE-1 -i docker0 ! -o docker0 -j DOCKER-ISOLATION-STAGE-2
-A DOCKER-ISOLATION-STAGE-2 -o docker0 -j DROP";

/// How Shorewall ends `INPUT` and `FORWARD`.
const SHOREWALL: &str = "
:INPUT DROP
:FORWARD DROP
:reject -
-A INPUT -m addrtype --dst-type MULTICAST -j DROP
-A INPUT -g reject
-A FORWARD -m addrtype --dst-type MULTICAST -j DROP
-A FORWARD -g reject
-A reject -p tcp -j REJECT --reject-with tcp-reset
-A reject -j REJECT";
/// How the images of Oracle's cloud end them.
const REJECTION: &str = "-A INPUT -j REJECT\n-A FORWARD -j REJECT";

const REMOVE_ALL: &str = r"for table in owner firewalld; do nft add table inet $table; nft delete table inet $table; done
    for ip in ip ip6; do
        printf '*filter\n:INPUT ACCEPT\n:FORWARD ACCEPT\n:OUTPUT ACCEPT\nCOMMIT\n' | ${ip}tables-restore
    done";

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Firewall {
    None,
    Ufw,
    /// ufw with the manual's rule that closes NodePorts, on the interface that the nodes share.
    UfwWithoutRouting,
    Firewalld,
    Docker,
    /// Docker with the rule of its own manual that limits published ports to the LAN.
    DockerForTheLan,
    Nftables,
    /// A chain `forward` that drops everything, against the manual.
    NftablesWithoutForwarding,
    /// INPUT and FORWARD each jump to a chain that has the denials, the manual's rules and the final drop.
    Iptables,
    /// Both jump to the same chain.
    IptablesWithOneChain,
    /// Lists what pods may reach, and has no denial but its final drop. Its policies drop too, as beside Docker.
    AllowList,
    FinalRejection,
    FinalRejectionWithoutRules,
    Shorewall,
    ShorewallWithoutRules,
}

impl Firewall {
    /// Returns the beginnings of the names of the connections that the owner has denied.
    pub fn denied(self) -> &'static [&'static str] {
        match self {
            Firewall::None | Firewall::DockerForTheLan | Firewall::NftablesWithoutForwarding => &[],
            Firewall::Ufw
            | Firewall::Nftables
            | Firewall::Iptables
            | Firewall::IptablesWithOneChain
            | Firewall::FinalRejection
            | Firewall::Shorewall => &["stranger", "pod -> stranger", "pod -> denied port", "outside -> unopened port"],
            Firewall::AllowList | Firewall::FinalRejectionWithoutRules | Firewall::ShorewallWithoutRules => &[
                "stranger",
                "pod -> stranger",
                "pod -> denied port",
                "pod -> unopened port",
                "outside -> unopened port",
            ],
            Firewall::UfwWithoutRouting => &["stranger", "outside", "pod -> NodePort there", "node -> NodePort there"],
            // firewalld accepts all that is translated before it looks at a zone.
            Firewall::Firewalld => &["pod -> stranger", "stranger -> unopened port", "outside -> unopened port"],
            Firewall::Docker => &["stranger -> NodePort", "stranger -> load balancer", "pod -> stranger"],
        }
    }

    /// Replaces the firewall of a node. Returns its daemon, if it has one.
    pub fn set_up(self, site: &Site, host: &Host) -> Result<Option<Process>> {
        sh(host, REMOVE_ALL)?;
        let each = |rules: &dyn Fn(&Family, &str) -> String| {
            let all = site.families.iter().map(|family| rules(family, &family.of(&site.stranger)) + "\n");
            all.collect::<String>()
        };
        match self {
            Firewall::None => {}
            Firewall::Ufw => {
                let routed =
                    each(&|_, stranger| format!("ufw route deny from {stranger}; ufw route deny to {stranger}"));
                enable_ufw(site, host, &format!("{routed}ufw deny {DENIED_PORT}/tcp"))?;
            }
            Firewall::UfwWithoutRouting => enable_ufw(site, host, "ufw route deny in on eth0")?,
            Firewall::Firewalld => return start_firewalld(site, host, &each(&firewalld_denial)).map(Some),
            Firewall::Docker => {
                restore(site, host, |_, stranger| format!("{DOCKER}\n{}", denials("DOCKER-USER", stranger)))?;
            }
            Firewall::DockerForTheLan => restore(site, host, |family, _| {
                let replies = "-A DOCKER-USER -m state --state RELATED,ESTABLISHED -j ACCEPT";
                format!("{DOCKER}\n{replies}\n-A DOCKER-USER -i eth0 ! -s {} -j DROP", family.lan)
            })?,
            Firewall::Nftables => load_nftables(host, &nftables(&each(&nftables_ports), &each(&nftables_denials)))?,
            Firewall::NftablesWithoutForwarding => {
                load_nftables(host, "chain forward { type filter hook forward priority filter; policy drop; }")?;
            }
            Firewall::Iptables => restore(site, host, |family, stranger| {
                let rules =
                    with_rules_for_pods(family, stranger).replace("INPUT", "incoming").replace("FORWARD", "routed");
                format!(
                    ":incoming -\n:routed -\n-A INPUT -j incoming\n-A FORWARD -j routed\n\
                     {rules}\n-A incoming -j DROP\n-A routed -j LOG\n-A routed -j DROP"
                )
            })?,
            Firewall::IptablesWithOneChain => restore(site, host, |family, stranger| {
                let rules = with_rules_for_pods(family, stranger).replace("INPUT", "all").replace("FORWARD", "all");
                format!(":all -\n-A INPUT -j all\n-A FORWARD -j all\n{rules}\n-A all -j REJECT")
            })?,
            Firewall::AllowList => restore(site, host, |family, _| allow_list(site, family))?,
            Firewall::FinalRejection | Firewall::Shorewall => {
                let ending = if self == Firewall::Shorewall { SHOREWALL } else { REJECTION };
                restore(site, host, |family, stranger| format!("{}\n{ending}", with_rules_for_pods(family, stranger)))?;
            }
            Firewall::FinalRejectionWithoutRules | Firewall::ShorewallWithoutRules => {
                let ending = if self == Firewall::ShorewallWithoutRules { SHOREWALL } else { REJECTION };
                restore(site, host, |family, _| format!("{}\n{ending}", with_neighbours(family)))?;
            }
        }
        Ok(None)
    }
}

/// Returns the manual's block of commands with this number, for each subnet of the nodes.
fn open_ports(site: &Site, number: usize) -> Result<String> {
    let commands =
        |family: &Family| firewall_commands_for(family.lan, "docs/requirements.md", "Open the firewall", number);
    Ok(site.families.iter().map(commands).collect::<Result<Vec<_>>>()?.join(" && "))
}

fn enable_ufw(site: &Site, host: &Host, denials: &str) -> Result<()> {
    let script = format!("{denials}\n{} && ufw --force enable", open_ports(site, 0)?);
    Ufw::install(host)?.sh(host, &script).map(drop)
}

fn start_firewalld(site: &Site, host: &Host, denials: &str) -> Result<Process> {
    let daemon = site.firewalld.start(host)?;
    let script = format!(
        "firewall-cmd --permanent --new-policy owner
        firewall-cmd --permanent --policy owner --add-ingress-zone trusted
        firewall-cmd --permanent --policy owner --add-egress-zone ANY
        {denials}{}",
        open_ports(site, 1)?
    );
    site.firewalld.sh(host, &script).map(|_| daemon)
}

fn firewalld_denial(family: &Family, stranger: &str) -> String {
    let rule = format!("rule family={} destination address={stranger} drop", family.name);
    format!("firewall-cmd --permanent --policy owner --add-rich-rule '{rule}'")
}

/// Loads the table `filter` of each IP family. `rules` gets the stranger's address.
fn restore(site: &Site, host: &Host, rules: impl Fn(&Family, &str) -> String) -> Result<()> {
    site.families.iter().try_for_each(|family| {
        let table = format!("*filter\n{}\nCOMMIT\n", rules(family, &family.of(&site.stranger)));
        run(&mut host.command(format!("{}tables-restore", family.ip)), &table)?.ok().map(drop)
    })
}

/// Replies pass, so that neither rule hides a failure of the other.
fn denials(chain: &str, stranger: &str) -> String {
    let new = "-m conntrack --ctstate NEW -j DROP";
    format!("-A {chain} -s {stranger} {new}\n-A {chain} -d {stranger} {new}")
}

/// Returns the rules that open the cluster's ports, the owner's denials, and the manual's rules for pods.
fn with_rules_for_pods(family: &Family, stranger: &str) -> String {
    let manual = include_str!("../../../../../docs/nodes.md").lines().filter(|line| line.starts_with("-A "));
    let for_pods = Vec::from_iter(manual).join("\n").replace(IPV4.pods, family.pods);
    [incoming(family), denials("FORWARD", stranger), for_pods].join("\n")
}

/// Returns the rules that open the cluster's ports, and let the node find its pods' MAC addresses.
fn with_neighbours(family: &Family) -> String {
    incoming(family).replace("-i eth0 -p ipv6-icmp", "-p ipv6-icmp")
}

fn allow_list(site: &Site, family: &Family) -> String {
    let pods = family.pods;
    let outside = family.outside();
    let [first, second] = site.nodes.each_ref().map(|node| family.of(&node.host));
    format!(
        ":INPUT DROP\n:FORWARD DROP\n{}\n\
         -A INPUT -s {pods} -p tcp -m multiport --dports 53,6443 -j ACCEPT\n\
         -A INPUT -s {pods} -p udp -m multiport --dports 53,8473 -j ACCEPT\n\
         -A INPUT -j DROP\n\
         -A FORWARD -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT\n\
         -A FORWARD -s {pods},{outside},{first},{second} -d {pods} -j ACCEPT\n\
         -A FORWARD -s {pods} -d {outside},{first},{second} -j ACCEPT\n\
         -A FORWARD -i xebec0 -o xebec0 -p ipv6-icmp -j ACCEPT\n\
         -A FORWARD -j DROP",
        with_neighbours(family)
    )
}

fn incoming(family: &Family) -> String {
    let mut rules = vec![
        "-i lo -j ACCEPT".to_owned(),
        "-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT".to_owned(),
        format!("-p tcp --dport {DENIED_PORT} -j DROP"),
        format!("-s {} -p tcp -m multiport --dports 6443,2380,10250 -j ACCEPT", family.lan),
        format!("-s {} -p udp --dport 8472 -j ACCEPT", family.lan),
    ];
    rules.extend((*family == IPV6).then(|| "-i eth0 -p ipv6-icmp -j ACCEPT".to_owned()));
    Vec::from_iter(rules.iter().map(|rule| format!("-A INPUT {rule}"))).join("\n")
}

fn load_nftables(host: &Host, chains: &str) -> Result<()> {
    run(host.command("nft").args(["-f", "-"]), &format!("table inet owner {{\n{chains}\n}}\n"))?.ok().map(drop)
}

/// The chain `forward` accepts nothing but what the manual names, not even replies.
fn nftables(ports: &str, denials: &str) -> String {
    format!(
        "chain input {{
            type filter hook input priority filter; policy drop
            iifname lo accept
            ct state vmap {{ established: accept, related: accept, invalid: drop }}
            iifname eth0 meta l4proto ipv6-icmp accept
            tcp dport {DENIED_PORT} drop
            {ports}
            iifname xebec0 accept
        }}
        chain forward {{
            type filter hook forward priority filter; policy drop
            {denials}
            iifname xebec0 accept
            oifname xebec0 accept
            ct status dnat accept
        }}"
    )
}

fn nftables_ports(Family { ip, lan, pods, .. }: &Family, _: &str) -> String {
    format!(
        "{ip} saddr {lan} tcp dport {{ 6443, 2380, 10250 }} accept
        {ip} saddr {lan} udp dport 8472 accept
        {ip} saddr {pods} udp dport 8473 accept"
    )
}

fn nftables_denials(Family { ip, .. }: &Family, stranger: &str) -> String {
    format!("{ip} saddr {stranger} ct state new drop; {ip} daddr {stranger} ct state new drop")
}
