//! Table tests of Services that compete for addresses and ports, and a property test over any sequence of edits.

use super::*;

fn ip(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

/// Parses a test request of the form `PORT [want=IP] [has=IP] [local=NODE] [app=LABEL] [on=POOL] [ns=NAME] [dual]`.
fn request(text: &str) -> Request {
    let mut request = Request { families: vec![false], name: "s".into(), ..Request::default() };
    for word in text.split(' ') {
        match word.split_once('=') {
            Some(("want", address)) => request.requested.push(address.into()),
            Some(("app", app)) => request.selector.extend([("app".into(), app.into())]),
            Some(("has", address)) => request.current.push(ip(address)),
            Some(("local", node)) => request.local_nodes = Some([node.into()].into()),
            Some(("on", pool)) => request.node_selector = in_pool(pool),
            Some((_, namespace)) => request.namespace = namespace.into(),
            None if word == "dual" => request.families.push(true),
            None => drop(request.ports.insert(("TCP".into(), word.parse().expect("a port")))),
        }
    }
    if !request.current.is_empty() {
        request.granted.clone_from(&request.ports);
    }
    request
}

fn in_pool(name: &str) -> Labels {
    [(k3s_load_balancer::POOL.into(), name.into())].into()
}

fn supply(pool: bool) -> Supply {
    let node = |name: &str, internal| {
        (name.to_owned(), NodeAddresses { is_ready: true, internal, labels: in_pool(name), ..NodeAddresses::default() })
    };
    let ranges = [ip("10.0.1.1")..=ip("10.0.1.3"), ip("fd01::1")..=ip("fd01::ffff:ffff")];
    Supply {
        pool: ranges.into_iter().filter(|_| pool).collect(),
        nodes: [node("a", vec![ip("10.0.0.1"), ip("fd00::1")]), node("b", vec![ip("10.0.0.2")])].into(),
        selects_nodes: true,
        in_use: [ip("10.0.1.2")].into(),
        unusable: BTreeSet::new(),
        reserved_ports: [("TCP".into(), 22)].into(),
    }
}

fn check(pool: bool, rows: &[(&str, &str)]) {
    let requests: Vec<_> = rows.iter().map(|(text, _)| request(text)).collect();
    for ((text, expect), result) in rows.iter().zip(assign(&requests, &supply(pool))) {
        let found = match result {
            Ok(assignment) => assignment.addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(" "),
            Err(error) => error.reason().to_owned(),
        };
        assert_eq!(found, *expect, "{text}");
    }
}

#[test]
fn service_gets_only_the_nodes_that_it_selects_and_shares_ports_with_other_pools_of_nodes() {
    check(
        false,
        &[
            ("80 on=a", "10.0.0.1"),
            ("80 on=b", "10.0.0.2"),
            ("80 on=b", "PortUnavailable"),
            ("80", "PortUnavailable"),
            ("81 on=a local=b", "10.0.0.1"),
            ("82 on=c has=10.0.0.1", "NoNodes"),
            ("83 on=a want=10.0.0.1", "10.0.0.1"),
            ("84 on=a want=10.0.0.2", "NoNodes"),
        ],
    );
    check(true, &[("80 on=a want=10.0.1.1", "10.0.1.1"), ("80 on=b want=10.0.1.1", "AddressUnavailable")]);
}

#[test]
fn without_an_address_pool_no_two_services_get_the_same_port_on_the_same_node_address() {
    check(
        false,
        &[
            ("80", "PortUnavailable"),
            ("80 has=10.0.0.1", "10.0.0.1 10.0.0.2"),
            ("81 dual", "10.0.0.1 10.0.0.2 fd00::1"),
            ("82 local=b", "10.0.0.2"),
            ("83 local=gone", "10.0.0.1 10.0.0.2"),
            ("84 want=10.0.0.1", "10.0.0.1"),
            ("84 want=10.0.0.2", "10.0.0.2"),
            ("84", "PortUnavailable"),
            ("22", "PortUnavailable"),
            ("85 want=10.9.9.9", "AddressUnavailable"),
            ("86 want=nonsense", "AddressUnavailable"),
        ],
    );
}

#[test]
fn unusable_pool_address_is_passed_over_unless_it_is_requested_or_was_announced_or_is_the_last() {
    for (text, is_tentative, unusable, expected) in [
        ("80", false, "10.0.1.1", "10.0.1.3"),
        ("80 has=10.0.1.1", true, "10.0.1.1", "10.0.1.3"),
        ("80 has=10.0.1.1", false, "10.0.1.1", "10.0.1.1"),
        ("80 has=10.0.1.1 want=10.0.1.1", true, "10.0.1.1", "10.0.1.1"),
        ("80 has=10.0.1.3", true, "10.0.1.1 10.0.1.3", "10.0.1.3"),
        ("80", false, "10.0.0.9 10.0.1.1 10.0.1.3", "10.0.1.1"),
    ] {
        let supply = Supply { unusable: unusable.split(' ').map(ip).collect(), ..supply(true) };
        let assigned = assign(&[Request { is_tentative, ..request(text) }], &supply).remove(0);
        assert_eq!(assigned.unwrap().addresses, [ip(expected)], "{text}, with {unusable} unusable");
    }
}

#[test]
fn service_keeps_the_pool_address_that_it_already_has() {
    check(
        true,
        &[
            ("80 dual", "10.0.1.3 fd01::1"),
            ("80 has=10.0.1.1", "10.0.1.1"),
            ("81 want=10.0.1.1", "AddressUnavailable"),
            ("81 want=10.0.1.2", "AddressUnavailable"),
            ("80", "PoolExhausted"),
            ("80 want=10.0.0.1", "10.0.0.1"),
        ],
    );
    check(true, &[("80 has=10.0.0.1", "10.0.1.3"), ("22 has=10.0.1.1", "10.0.1.1")]);
}

#[test]
fn load_balancer_pool_address_is_shared_only_by_compatible_services_that_request_it() {
    check(
        true,
        &[
            ("80 want=10.0.1.1", "10.0.1.1"),
            ("81 want=10.0.1.1", "10.0.1.1"),
            ("81 want=10.0.1.1", "AddressUnavailable"),
            ("82 want=10.0.1.1 ns=other", "AddressUnavailable"),
            ("83 want=10.0.1.1 local=a", "AddressUnavailable"),
            ("53 want=10.0.1.3 local=a app=dns", "10.0.1.3"),
            ("80 want=10.0.1.3 local=a app=dns", "10.0.1.3"),
            ("81 want=10.0.1.3 local=a app=web", "AddressUnavailable"),
        ],
    );
}

#[test]
fn load_balancer_services_share_an_ip_only_on_different_ports_however_the_ip_is_written() {
    check(
        true,
        &[
            ("80 dual want=10.0.1.1 want=fd01::a", "10.0.1.1 fd01::a"),
            ("81 dual want=FD01:0::A want=10.0.1.1", "10.0.1.1 fd01::a"),
            ("82 want=10.0.1.1", "10.0.1.1"),
            ("81 want=10.0.1.1", "AddressUnavailable"),
            ("80 dual want=10.0.1.3 want=fd01::a", "AddressUnavailable"),
        ],
    );
}

#[test]
fn editing_a_service_does_not_give_its_address_to_an_older_service() {
    check(
        true,
        &[
            ("80 want=10.0.1.1 ns=other", "AddressUnavailable"),
            ("80 dual has=10.0.1.1 want=10.0.1.1 want=fd01::a", "10.0.1.1 fd01::a"),
            ("80 has=10.0.1.3 want=10.0.1.3 local=a", "AddressUnavailable"),
            ("81 has=10.0.1.3 want=10.0.1.3", "10.0.1.3"),
        ],
    );
}

#[test]
fn load_balancer_status_omits_a_nodes_internal_ip_if_it_has_an_external_ip_and_serves_both() {
    let mut supply = supply(false);
    let node = supply.nodes.get_mut("a").unwrap();
    (node.external, node.serves_unlisted) = (vec![ip("203.0.113.7")], true);
    let assigned = assign(&[request("80 dual")], &supply).remove(0).unwrap();
    assert_eq!(assigned.addresses, ["10.0.0.2", "203.0.113.7", "fd00::1"].map(ip));
}

proptest::proptest! {
    #[test]
    fn service_keeps_its_load_balancer_ports_when_services_are_edited_or_nodes_go_down(
        shares_pool_address: bool,
        edits in proptest::collection::vec((0..4usize, 80..84, proptest::bool::weighted(0.8)), 1..40),
    ) {
        let mut supply = supply(shares_pool_address);
        let mut requests = vec![request(if shares_pool_address { "80 want=10.0.1.1" } else { "80" }); 4];
        for (edited, port, is_ready) in edits {
            let edited = &mut requests[edited];
            edited.ports = &edited.ports ^ &[("TCP".to_owned(), port)].into();
            edited.granted = &edited.granted & &edited.ports;
            supply.nodes.values_mut().for_each(|node| node.is_ready = is_ready);
            let mut all = BTreeSet::new();
            for (result, request) in assign(&requests, &supply).into_iter().zip(&mut requests) {
                let (addresses, mut ports) = result.map(|a| (a.addresses, a.ports)).unwrap_or_default();
                ports.retain(|_, error| error.is_none());
                assert!(request.granted.iter().all(|port| ports.contains_key(port)));
                assert!(ports.keys().all(|port| all.insert(port.clone())));
                (request.current, request.granted) = (addresses, ports.into_keys().collect());
            }
        }
    }
}

/// Tests that address assignment scales to thousands of Services. If each assignment searched all earlier Services, this test would take
/// minutes.
#[test]
fn thousands_of_services_are_all_assigned_addresses_whether_their_own_or_a_shared_one() {
    const COUNT: usize = 20_000;
    let own = (0..COUNT).map(|_| request("80 dual"));
    let shared = (1..=COUNT).map(|port| request(&format!("{port} want=10.0.1.1")));
    let requests: Vec<Request> = own.chain(shared).collect();
    let results = assign(&requests, &supply(true));
    let assigned = results.into_iter().map(|result| result.expect("assigned"));
    let addresses: BTreeSet<IpAddr> = assigned.flat_map(|one| one.addresses).collect();
    // One address of IPv6 for each of the first kind, and the two free ones of IPv4.
    assert_eq!(addresses.len(), COUNT + 2);
}
