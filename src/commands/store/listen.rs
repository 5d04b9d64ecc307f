//! Parses the listen URLs of `xebec store`, and decides which of them serve both IP families. It opens no socket.

use std::net::SocketAddr;

use anyhow::{Context, Result, bail};
use raft_store::Config;

/// A URL on which `xebec store` listens, parsed into a socket address and whether it uses TLS.
pub struct Listener {
    pub address: SocketAddr,
    pub tls: bool,
}

impl Listener {
    pub fn parse(url: &str) -> Result<Self> {
        let (scheme, rest) = url.split_once("://").with_context(|| wrong(url))?;
        let tls = match scheme {
            "http" => false,
            "https" => true,
            _ => bail!(wrong(url)),
        };
        let address = rest.trim_end_matches('/').replace("localhost", "127.0.0.1");
        Ok(Self { address: address.parse().with_context(|| wrong(url))?, tls })
    }
}

fn wrong(url: &str) -> String {
    format!("{url} is not of the form http://IP:PORT or https://IP:PORT")
}

/// Returns the wildcard addresses, among `client_urls` and the listen URLs for peers in `config`, that serve both IP families, as all do in
/// etcd. One whose port another URL has is left out, since both could not be bound. So is a peer port that authenticates nobody, unless an
/// advertised URL may need the other family: whoever reaches that port can read and write every key.
pub fn dual_stack(client_urls: &[String], config: &Config) -> Vec<SocketAddr> {
    let parse = |url: &String| Listener::parse(url).ok();
    let may_open = |peer: &Listener| {
        let is_of_family = |url| parse(url).is_some_and(|own| own.address.is_ipv4() == peer.address.is_ipv4());
        (peer.tls && config.peer_tls.client_cert_auth) || !config.peer_urls.iter().all(is_of_family)
    };
    let is_alone = |address: &SocketAddr| {
        let (port, all) = (format!(":{}", address.port()), client_urls.iter().chain(&config.listen_peer_urls));
        all.filter(|url| url.trim_end_matches('/').ends_with(&port)).count() == 1
    };
    let peers = config.listen_peer_urls.iter().filter_map(parse).filter(may_open);
    let addresses = client_urls.iter().filter_map(parse).chain(peers).map(|listener| listener.address);
    addresses.filter(|address| address.ip().is_unspecified() && is_alone(address)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_urls_are_accepted_only_with_an_http_or_https_scheme() {
        let check = |url: &str, expect: Option<(&str, bool)>| {
            let found = Listener::parse(url).ok().map(|l| (l.address.to_string(), l.tls));
            assert_eq!(found, expect.map(|(address, tls)| (address.to_owned(), tls)), "{url}");
        };
        check("http://127.0.0.1:2379", Some(("127.0.0.1:2379", false)));
        check("https://0.0.0.0:2379/", Some(("0.0.0.0:2379", true)));
        check("http://localhost:2379", Some(("127.0.0.1:2379", false)));
        check("unix://socket", None);
        check("127.0.0.1:2379", None);
    }

    #[test]
    fn wildcard_serves_both_families_unless_its_port_is_shared_or_would_be_opened_to_strangers() {
        let check = |clients: &str, peer: &str, advertised: &str, expect: &str| {
            let urls = |text: &str| Vec::from_iter(text.split(',').map(str::to_owned));
            let mut config = Config::new("/none");
            (config.listen_peer_urls, config.peer_urls) = (urls(peer), urls(advertised));
            config.peer_tls.client_cert_auth = true;
            assert_eq!(format!("{:?}", dual_stack(&urls(clients), &config)), expect, "{clients} {peer} {advertised}");
        };
        let local = "http://localhost:9";
        check("http://0.0.0.0:1,https://[::]:2/,http://127.0.0.1:3", local, local, "[0.0.0.0:1, [::]:2]");
        check("http://0.0.0.0:1,http://[::1]:1,http://0.0.0.0:2,http://[::]:2", local, local, "[]");
        check("http://0.0.0.0:1", "http://name:1", local, "[]");
        check(local, "http://0.0.0.0:1", "http://192.0.2.1:1,http://localhost:1", "[]");
        check(local, "http://[::]:1", "http://[2001:db8::1]:1", "[]");
        check(local, "http://0.0.0.0:1", "http://[2001:db8::1]:1", "[0.0.0.0:1]");
        check(local, "http://0.0.0.0:1", "http://name:1", "[0.0.0.0:1]");
        check(local, "https://0.0.0.0:1", "https://192.0.2.1:1", "[0.0.0.0:1]");
    }
}
