//! Table-driven tests of flags, with the settings that they produce or the reason why they are rejected.

use super::*;

const BOTH: &str = "cluster-cidr=10.42.0.0/16,fd42::/56";

fn values(text: &str) -> Values {
    let pairs = text.split_whitespace().filter_map(|f| f.split_once('='));
    pairs.map(|(k, v)| (k.into(), v.into())).collect()
}

fn new(flags: &str) -> Result<ClusterSettings, Invalid> {
    ClusterSettings::new(&values(flags), false)
}

#[test]
fn default_settings_are_stored_in_the_same_form_as_in_xebec_0_2() {
    let stored =
        "cluster-cidr=10.42.0.0/16 service-cidr=10.43.0.0/16 cluster-dns=10.43.0.10 cluster-domain=cluster.local";
    assert_eq!(Values::from(new("").unwrap()), values(stored));
}

#[test]
fn unset_cluster_cidrs_default_to_the_ip_families_of_the_given_ones_and_round_trip() {
    #[rustfmt::skip]
    let cases = [
        ("service-cidr=10.96.0.7/12", "10.42.0.0/16 10.96.0.0/12 10.96.0.10"),
        ("cluster-cidr=fd42::/56", "fd42::/56 fd00:43::/112 fd00:43::a"),
        (BOTH, "10.42.0.0/16,fd42::/56 10.43.0.0/16,fd00:43::/112 10.43.0.10,fd00:43::a"),
        ("service-cidr=fd43::/112,10.43.0.0/16 cluster-dns=fd43::53 disable=servicelb network-backend=none \
          load-balancer-pool=192.0.2.0/28,fd01::1-fd01::9,192.0.2.99 service-node-port-range=20000+9 disable-kube-proxy=true",
         "fd00:42::/56,10.42.0.0/16 fd43::/112,10.43.0.0/16 fd43::53,10.43.0.10"),
    ];
    for (flags, expected) in cases {
        let settings = new(flags).unwrap();
        let stored = Values::from(settings.clone());
        let ranges: Vec<&str> =
            ["cluster-cidr", "service-cidr", "cluster-dns"].iter().map(|flag| &*stored[*flag]).collect();
        assert_eq!(ranges.join(" "), expected);
        assert_eq!(stored.try_into(), Ok(settings));
    }
}

#[test]
fn invalid_settings_are_rejected_with_the_name_of_their_flag() {
    #[rustfmt::skip]
    let cases = [
        ("cluster-cidr=10.42.0.0", "--cluster-cidr: \"10.42.0.0\" is not a CIDR"),
        ("cluster-cidr=", "--cluster-cidr: \"\" is not a CIDR"),
        ("cluster-cidr=10.1.0.0/16,10.2.0.0/16", "--cluster-cidr: give at most one"),
        ("cluster-cidr=10.0.0.0/8", "--service-cidr: 10.43.0.0/16 overlaps --cluster-cidr 10.0.0.0/8"),
        ("cluster-cidr=127.0.0.0/16", "--cluster-cidr: 127.0.0.0/16 overlaps 127.0.0.0/8, which is reserved"),
        ("service-cidr=fe80::/112", "--service-cidr: fe80::/112 overlaps fe80::/10"),
        ("cluster-cidr=10.42.0.0/25", "--cluster-cidr: 10.42.0.0/25 is smaller than the /24"),
        ("cluster-cidr=fd42::/80", "--cluster-cidr: fd42::/80 is smaller than the /64"),
        ("node-cidr-mask-size-ipv4=31", "--node-cidr-mask-size-ipv4: /31 leaves no address"),
        ("cluster-cidr=fd42::/56 service-cidr=10.43.0.0/16", "--service-cidr: 10.43.0.0/16 must have the same"),
        ("cluster-cidr=fd42::/56,10.42.0.0/16 service-cidr=10.43.0.0/16,fd43::/112", "--service-cidr: 10.43.0.0/16,fd43::/112 must"),
        ("service-cidr=10.43.0.0/30", "--cluster-dns: 10.43.0.10 is not inside"),
        ("cluster-dns=10.44.0.10", "--cluster-dns: 10.44.0.10 is not inside"),
        ("cluster-dns=10.43.0.10,fd43::a", "--cluster-dns: fd43::a is not inside"),
        ("cluster-dns=10.43.0.1", "--cluster-dns: 10.43.0.1 is the network, broadcast or API"),
        ("cluster-dns=10.43.255.255", "--cluster-dns: 10.43.255.255 is the network"),
        ("service-node-port-range=0-0", "--service-node-port-range: \"0-0\" is not"),
        ("service-node-port-range=9-8", "--service-node-port-range: \"9-8\" is not"),
        ("service-node-port-range=65535+1", "--service-node-port-range: "),
        ("network-backend=host-gw", "--network-backend: \"host-gw\" is not one of"),
        ("load-balancer-pool=192.0.2.9-192.0.2.1", "--load-balancer-pool: \"192.0.2.9-192.0.2.1\" is not"),
        ("load-balancer-pool=192.0.2.9-fd01::1", "--load-balancer-pool: \"192.0.2.9-fd01::1\" is not"),
        ("load-balancer-pool=10.42.9.0/28", "--load-balancer-pool: 10.42.9.0-10.42.9.15 overlaps --cluster-cidr"),
        ("load-balancer-pool=192.0.2.0/28,192.0.2.15", "--load-balancer-pool: 192.0.2.15-192.0.2.15 overlaps --load-balancer-pool"),
        ("load-balancer-pool=fd01::/120", "--load-balancer-pool: fd01::-fd01::ff is of an address family"),
    ];
    for (flags, expected) in cases {
        let error = new(flags).expect_err(flags).to_string();
        assert!(error.starts_with(expected), "{flags}: {error}");
    }
    let inside = new("").unwrap().check_outside("node-ip", [10, 42, 0, 9].into());
    let error = inside.unwrap_err().to_string();
    assert!(error.starts_with("--node-ip: 10.42.0.9 is inside --cluster-cidr"));
}

#[test]
fn master_restart_applies_only_the_flags_that_changed_since_its_last_start() {
    let (vxlan, routes) = ("network-backend=vxlan", "network-backend=routes");
    let gains = &format!("{BOTH} node-cidr-mask-size-ipv6=80");
    #[rustfmt::skip]
    let cases: [(&str, &str, &str, Result<&str, &str>); 11] = [
        // The cluster's, the master's previous flags, its flags now, the cluster's then.
        ("", "", vxlan, Ok(vxlan)),
        (vxlan, vxlan, "", Ok("")),
        (vxlan, "", "", Ok(vxlan)),
        (vxlan, routes, routes, Ok(vxlan)),
        ("", "", gains, Ok(gains)),
        (BOTH, "", "cluster-cidr=10.42.0.0/16", Ok(BOTH)),
        ("", "", "cluster-cidr=fd42::/56,10.42.0.0/16", Err("cluster-cidr")),
        (BOTH, "", "cluster-cidr=10.42.0.0/16,fd44::/56", Err("cluster-cidr")),
        (BOTH, "", "node-cidr-mask-size-ipv6=80", Ok(gains)),
        ("", "", "cluster-domain=other", Err("cluster-domain")),
        ("", "", "load-balancer-pool=10.43.0.99", Err("load-balancer-pool")),
    ];
    for (cluster, before, flags, expected) in cases {
        let cluster = new(cluster).unwrap();
        let after = cluster.with_flags(&values(flags), &values(before));
        let expected = expected.map(|flags| new(flags).unwrap());
        assert_eq!(after.map_err(|error| error.flag), expected, "{flags}");
    }
}

#[test]
fn settings_that_version_0_2_accepted_are_still_accepted() {
    let stored =
        "cluster-cidr=10.0.0.1/8 service-cidr=10.43.0.0/16 cluster-dns=10.43.0.10 cluster-domain=cluster.local";
    let cluster = ClusterSettings::try_from(values(stored)).unwrap();
    let after = cluster.with_flags(&values(stored), &Values::new());
    assert_eq!(after, Ok(cluster));
}

#[test]
fn the_time_zone_of_cron_jobs_stays_until_a_flag_changes_it() {
    assert_eq!(new("").unwrap().cron_time_zone, "UTC");
    let (tokyo, none) = (values("cronjob-time-zone=Asia/Tokyo"), Values::new());
    let changed = new("").unwrap().with_flags(&tokyo, &none).unwrap();
    assert_eq!(changed.with_flags(&none, &none).unwrap().cron_time_zone, "Asia/Tokyo");
    let error = new("cronjob-time-zone=Tokio").unwrap_err().to_string();
    assert!(error.starts_with(r#"--cronjob-time-zone: "Tokio" is not a time zone"#), "{error}");
}

#[test]
fn kubernetes_version_flag_takes_effect_only_when_the_cluster_is_created() {
    let (none, newest) = (Values::new(), values("kubernetes-version=1.37"));
    let (old, current) = (new("").unwrap(), new("kubernetes-version=1.37").unwrap());
    assert_eq!(old.kubernetes_version, KubernetesVersion::V1_36);
    assert_eq!(current.kubernetes_version, KubernetesVersion::V1_37);
    assert_eq!(old.with_flags(&newest, &none), Ok(old.clone()));
    assert_eq!(current.with_flags(&none, &newest), Ok(current.clone()));
    assert_eq!(new("kubernetes-version=1.36"), Ok(old));
    let error = new("kubernetes-version=1.20").unwrap_err();
    assert_eq!(error.flag, KUBERNETES_VERSION);
}

#[test]
fn cluster_cidr_widens_in_each_family_but_never_narrows_or_moves() {
    let cluster = new("cluster-cidr=10.50.0.0/16,fd42::/56 api-vip=10.52.0.1").unwrap();
    for (given, expected, is_narrower) in [
        ("10.48.0.0/14", Ok("10.48.0.0/14,fd42::/56"), false),
        ("10.50.0.0/16,fd42::/48", Ok("10.50.0.0/16,fd42::/48"), false),
        ("10.50.0.0/24,fd42::/48", Ok("10.50.0.0/16,fd42::/48"), true),
        ("10.50.7.0/24", Ok("10.50.0.0/16,fd42::/56"), true),
        ("10.60.0.0/14", Err("cluster-cidr"), false),
        ("10.48.0.0/13", Err("api-vip"), false),
        ("10.0.0.0/8", Err("service-cidr"), false),
    ] {
        let flags = values(&format!("cluster-cidr={given}"));
        let after = cluster.with_flags(&flags, &Values::new()).map(|after| joined(after.cluster_cidrs));
        assert_eq!(after.as_deref().map_err(|error| error.flag), expected, "{given}");
        assert_eq!(cluster.check_not_narrower(&flags).is_err(), is_narrower, "{given}");
    }
}

#[test]
fn cluster_cidr_does_not_grow_over_addresses_in_use() {
    let before = new("cluster-cidr=10.50.0.0/16").unwrap();
    let after = new("cluster-cidr=10.50.0.0/15").unwrap();
    for (used, passes) in
        [("10.51.0.7", false), ("10.51.8.0/24", false), ("10.52.0.7", true), ("10.50.0.7", true), ("node-1", true)]
    {
        assert_eq!(after.check_growth(&before, "a", used).is_ok(), passes, "{used}");
    }
}
