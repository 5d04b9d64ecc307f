//! Tests of the cases in which the start of a master, or an administrator's command, changes the cluster's settings.

use super::*;

const NOW: Timestamp = Timestamp::UNIX_EPOCH;
const VXLAN: &str = "network-backend=vxlan";
const ROUTES: &str = "network-backend=routes";
const NARROW: &str = "cluster-cidr=10.50.0.0/24 node-cidr-mask-size-ipv4=25";
const WIDE: &str = "cluster-cidr=10.50.0.0/16 node-cidr-mask-size-ipv4=22";

fn values(text: &str) -> Values {
    let pairs = text.split_whitespace().filter_map(|flag| flag.split_once('='));
    pairs.map(|(name, value)| (name.into(), value.into())).collect()
}

fn cluster(flags: &str) -> Record {
    Record::new(ClusterSettings::new(&values(flags), false).unwrap())
}

fn ran(flags: &str) -> LastStart {
    LastStart::Ran { flags: values(flags), disable_local_storage: flags.contains(LOCAL_STORAGE) }
}

fn start(record: &mut Record, last: &LastStart, flags: &str) {
    let start = Start { name: "a", flags: &values(flags), disable_local_storage: flags.contains(LOCAL_STORAGE), last };
    record.start(&start, NOW).unwrap();
}

#[test]
fn master_start_changes_a_cluster_setting_only_if_the_operator_changed_its_flag() {
    use LastStart::{Joined, Restored, Unknown};
    #[rustfmt::skip]
    let cases = [
        // The cluster has VXLAN. The columns: flags that the store knows under this name, last start, flags now, result.
        ("a flag is added", "", ran(""), ROUTES, ROUTES),
        ("a flag is removed", VXLAN, ran(VXLAN), "", ""),
        ("a flag is removed at the upgrade from 0.3", VXLAN, Unknown, "", ""),
        ("a flag is given to a restore", VXLAN, Restored, ROUTES, ROUTES),
        ("an ignored flag is removed", ROUTES, ran(ROUTES), "", VXLAN),
        ("a master is replaced", VXLAN, Joined, "", VXLAN),
        ("a master joins with an outdated flag", "", Joined, ROUTES, VXLAN),
        ("a master is restored without flags", VXLAN, Restored, "", VXLAN),
        ("a master is restored with its ignored flag", ROUTES, Restored, ROUTES, VXLAN),
        ("a master is renamed", "", ran(ROUTES), ROUTES, VXLAN),
        ("a whole machine is reverted", VXLAN, ran(""), "", VXLAN),
        ("a data directory is reverted", ROUTES, ran(""), ROUTES, VXLAN),
    ];
    for (case, recorded, last, flags, expected) in cases {
        let mut record = cluster(VXLAN);
        record.flags.insert("a".into(), values(recorded));
        // The start is killed before the machine records it, is repeated, and is followed by another.
        for last in [&last, &last, &ran(flags)] {
            start(&mut record, last, flags);
            assert_eq!(record.settings, cluster(expected).settings, "{case}");
        }
    }
}

#[test]
fn removed_backend_returns_to_the_one_that_the_cluster_was_created_with() {
    for (created, expected) in [("vxlan", "vxlan"), ("auto", "auto"), ("wireguard", "wireguard"), ("none", "vxlan")] {
        for by_command in [false, true] {
            let mut record = cluster(&format!("network-backend={created}"));
            record.recall_first_backend();
            assert_eq!(record.values()[NETWORK_BACKEND], created);
            start(&mut record, &ran(""), ROUTES);
            record = serde_json::from_value(serde_json::to_value(record).unwrap()).unwrap();
            record.recall_first_backend();
            if by_command {
                let change = Change { unset: [NETWORK_BACKEND.to_owned()].into(), ..Change::default() };
                record.change(&change, "admin", NOW).unwrap();
            } else {
                start(&mut record, &ran(ROUTES), "");
            }
            assert_eq!(record.values()[NETWORK_BACKEND], expected, "{created}");
        }
    }
}

#[test]
fn backend_that_an_earlier_version_has_changed_is_not_taken_for_the_first() {
    let mut record = cluster("");
    start(&mut record, &ran(""), ROUTES);
    record.recall_first_backend();
    start(&mut record, &ran(ROUTES), "");
    assert_eq!(record.settings, cluster("").settings);
}

#[test]
fn vxlan_filter_is_turned_off_only_by_a_value() {
    let mut record = cluster("vxlan-filter=true");
    let unset = Change { unset: [VXLAN_FILTER.to_owned()].into(), ..Change::default() };
    assert!(matches!(record.change(&unset, "admin", NOW), Err(ChangeError::NeedsValue(_))));
    record.change(&Change { set: values("vxlan-filter=false"), ..Change::default() }, "admin", NOW).unwrap();
    assert_eq!(record.settings.vxlan_filter, Some(false));
}

#[test]
fn local_storage_stays_disabled_until_the_flag_is_removed() {
    let mut record = cluster("");
    for (last, flags, expected) in [
        (LastStart::Unknown, LOCAL_STORAGE, true),
        (LastStart::Joined, "", true),
        (LastStart::Restored, "", true),
        (ran(""), "", true),
        (ran(LOCAL_STORAGE), "", false),
    ] {
        start(&mut record, &last, flags);
        assert_eq!(record.disable_local_storage, expected, "{last:?}");
    }
}

#[test]
fn restored_cluster_copy_does_not_use_the_originals_api_vip_or_load_balancer_pool_until_promoted() {
    let flags = "api-vip=192.0.2.9 load-balancer-pool=192.0.2.16/28 network-backend=vxlan";
    let mut record = cluster(flags);
    for _copy_of_a_copy in [false, true] {
        record.become_copy(Vec::new(), NOW);
        start(&mut record, &LastStart::Restored, flags);
        start(&mut record, &ran(flags), flags);
        assert_eq!(record.settings, cluster(VXLAN).settings);
    }
    record.promote("admin", NOW).unwrap();
    assert_eq!((record.settings, record.original), (cluster(flags).settings, None));
}

#[test]
fn invalid_request_to_change_the_cluster_settings_changes_nothing() {
    for (set, unset, expected) in [
        ("cluster-domain=a", "", "not a setting that can be changed"),
        ("", "vip", "these are: api-vip, "),
        (ROUTES, "network-backend", "both set and unset"),
        ("cluster-cidr=10.42.0.0/17", "", "cannot be narrowed"),
        ("cluster-cidr=10.42.0.0/15", "", "10.43.0.0/16 overlaps"),
        ("cluster-cidr=10.42.0.0/16,fd42::/56", "", "to add an address family"),
        ("node-cidr-mask-size-ipv4=15", "", "smaller than the /15"),
        ("", "cluster-cidr", "cannot be unset"),
        ("disable=traefik", "", "not one of coredns"),
        ("api-vip=10.42.0.1", "", "inside --cluster-cidr"),
    ] {
        let mut record = cluster(VXLAN);
        let change = Change { set: values(set), unset: unset.split_whitespace().map(Into::into).collect() };
        let error = record.change(&change, "admin", NOW).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
        assert_eq!(record, cluster(VXLAN));
    }
}

#[test]
fn stale_flags_of_the_pod_ranges_are_listed_and_change_nothing() {
    let mut record = cluster(NARROW);
    start(&mut record, &LastStart::Unknown, NARROW);
    record.change(&Change { set: values(WIDE), ..Change::default() }, "admin", NOW).unwrap();
    for last in [ran(NARROW), LastStart::Joined, LastStart::Restored] {
        start(&mut record, &last, NARROW);
        assert_eq!(record.settings, cluster(WIDE).settings, "{last:?}");
    }
    let stale = record.describe(&["a".into()]).into_iter().filter(|setting| !setting.ignored_flags.is_empty());
    assert_eq!(joined(stale.map(|setting| setting.name)), "cluster-cidr,node-cidr-mask-size-ipv4");
}

#[test]
fn edited_flags_resize_the_pod_ranges_and_removed_flags_leave_them() {
    let mut record = cluster(NARROW);
    start(&mut record, &LastStart::Unknown, NARROW);
    for (last, flags) in [(NARROW, WIDE), (WIDE, "")] {
        start(&mut record, &ran(last), flags);
        assert_eq!(record.settings, cluster(WIDE).settings, "{flags}");
    }
}

#[test]
fn restore_keeps_the_wider_cluster_cidr() {
    for (snapshot, known) in [(WIDE, NARROW), (NARROW, WIDE)] {
        let mut record = cluster(snapshot);
        record.keep(cluster(known).settings, NOW);
        assert_eq!(joined(record.settings.cluster_cidrs), "10.50.0.0/16");
    }
}

#[test]
fn gate_that_an_earlier_release_ignored_joins_the_list_that_a_command_has_set() {
    const GUARD: &str = "AllowServiceExternalIPs=false";
    for (before, now, expected) in [
        ("", "ContainerStopSignals=false", format!("{GUARD},ContainerStopSignals=false")),
        (
            "feature-gates=PodsAPI=false",
            "H2CContainerProbe=true,PodsAPI=false",
            format!("{GUARD},H2CContainerProbe=true"),
        ),
        ("", "H2CContainerProbe=true,PodsAPI=false", "H2CContainerProbe=true,PodsAPI=false".into()),
    ] {
        let mut record = cluster(&format!("feature-gates={GUARD}"));
        start(&mut record, &ran(before), &format!("feature-gates={now}"));
        assert_eq!(record.settings.feature_gates.to_string(), expected);
    }
}
