//! Gives every command to every state of a directory, kills it after each step, and starts the master. The rules speak only of what the
//! operator has asked for, and of what then serves.

use raft_store::Member;

use super::*;
use crate::directory::{Joined, Restoring};
use crate::fencing::Notice;

const ORIGINAL: u64 = 1;
/// The id that the original gets from a reset which this machine knows nothing of.
const UNKNOWN: u64 = 2;
const BOOTSTRAPPED: u64 = 3;
const OWN: &str = "https://192.0.2.1:2380";
const PEER: &str = "https://192.0.2.2:2380";

/// A directory, and the clusters that its store ends once it runs.
#[derive(Clone, Debug)]
struct Machine {
    directory: MasterDirectory,
    ends: BTreeSet<u64>,
}

/// The cluster that has a quorum at the other master, and whether this machine has a master's address.
#[derive(Clone, Copy, Debug)]
struct Place {
    quorum: Option<u64>,
    is_masters: bool,
}

const SILENT: Place = Place { quorum: None, is_masters: false };
const AT_MASTER: Place = Place { is_masters: true, ..SILENT };
const PLACES: [Place; 4] =
    [SILENT, AT_MASTER, Place { quorum: Some(ORIGINAL), ..AT_MASTER }, Place { quorum: Some(UNKNOWN), ..SILENT }];
const NO_FLAGS: StartFlags<'_> = StartFlags { join: None, token: None };

impl Machine {
    fn plan(&self, command: Command<'_>, place: Place) -> Result<Plan, Rejection> {
        let is_asked = command.peer_urls(&self.directory).contains(PEER);
        let quorums =
            BTreeMap::from_iter(place.quorum.into_iter().filter(|_| is_asked).map(|id| (PEER.to_owned(), id)));
        let has_address = |address: IpAddr| place.is_masters && address == IpAddr::from([192, 0, 2, 1]);
        plan(&self.directory, command, Surroundings { quorums: &quorums, has_address: &has_address })
    }

    /// Returns the machine after the first `done` of `steps`.
    fn after(&self, steps: &[Step], done: usize) -> Self {
        let mut next = self.clone();
        if let Some(Step::Commit(outdated)) = steps.last() {
            if done < steps.len() {
                return next;
            }
            outdated.iter().for_each(|name| next.remove(name));
        }
        for step in &steps[..done] {
            let directory = &mut next.directory;
            match step.clone() {
                Step::BootstrapCluster(succession) => {
                    directory.store = Recorded::Present(BOOTSTRAPPED);
                    directory.unstarted = None;
                    if directory.restoring.present().is_some() {
                        directory.restoring = Recorded::Missing;
                    }
                    next.ends = succession.clusters;
                }
                Step::RecordRestore(replacement) => {
                    directory.restoring = Recorded::Present(Restoring { replacement, ..Restoring::default() })
                }
                Step::MarkCopy(marker) => directory.copy = Recorded::Present(marker),
                Step::RequestRejoin(request) => directory.rejoin = Recorded::Present(request),
                Step::Remove(name) => next.remove(name),
                Step::KeepStore | Step::Commit(_) => {}
            }
        }
        next
    }

    fn remove(&mut self, name: &str) {
        let directory = &mut self.directory;
        match name {
            RESTORING => directory.restoring = Recorded::Missing,
            JOINED => directory.joined = Recorded::Missing,
            REJOIN => directory.rejoin = Recorded::Missing,
            LEFT_OUT => directory.left_out = Recorded::Missing,
            COPY => directory.copy = Recorded::Missing,
            PEERS => directory.peers = Recorded::Missing,
            MEMBERSHIPS => directory.memberships = Recorded::Missing,
            ADMIN_KUBECONFIG => directory.has_kubeconfig = false,
            _ => {}
        }
    }

    /// Starts the master. Returns whether it opens a store, and the machine afterwards.
    fn start(&self, place: Place) -> (bool, Self) {
        match self.plan(Command::Start(NO_FLAGS), place) {
            Ok(plan) => (matches!(plan.next, Next::Open(_)), self.after(&plan.steps, plan.steps.len())),
            Err(_) => (false, self.clone()),
        }
    }

    fn serves(&self, place: Place) -> bool {
        self.start(place).0
    }
}

fn with_absent<T>(present: impl IntoIterator<Item = T>) -> Vec<Recorded<T>> {
    present.into_iter().map(Recorded::Present).chain([Recorded::Missing, Recorded::Damaged(String::new())]).collect()
}

/// Multiplies the directories by the values of one record.
fn vary<T: Clone>(all: Vec<MasterDirectory>, values: &[T], set: fn(&mut MasterDirectory, T)) -> Vec<MasterDirectory> {
    let mut varied = Vec::new();
    for directory in all {
        for value in values {
            varied.push(directory.clone());
            set(varied.last_mut().unwrap(), value.clone());
        }
    }
    varied
}

fn all_machines() -> impl Iterator<Item = Machine> {
    let replacement = Replacement { peer_urls: [PEER.to_owned()].into(), exempt: None };
    let restoring = [None, Some(replacement)].map(|replacement| Restoring { replacement, ..Restoring::default() });
    let restored = [false, true].map(|has_peers| Some(Unstarted::Restore { has_peers }));
    let joined = [false, true].map(|complete| Joined { complete, members: Vec::new() });
    let notice = Notice { cluster: UNKNOWN, replaces: [ORIGINAL].into(), api: String::new() };
    let mut all = vary(vec![MasterDirectory::default()], &with_absent([ORIGINAL]), |it, store| it.store = store);
    all = vary(all, &[None, Some(Unstarted::Import), restored[0], restored[1]], |it, kind| it.unstarted = kind);
    all = vary(all, &with_absent(restoring), |it, record| it.restoring = record);
    all.retain(|it| it.store.present().is_some() || (it.unstarted.is_none() && it.restoring.present().is_none()));
    // An import needs an empty directory.
    all.retain(|it| it.unstarted != Some(Unstarted::Import) || !it.restoring.exists());
    all = vary(all, &with_absent(joined), |it, record| it.joined = record);
    all = vary(all, &with_absent([request()]), |it, record| it.rejoin = record);
    all = vary(all, &with_absent([notice]), |it, record| it.left_out = record);
    all = vary(all, &with_absent([CopyMarker::Inferred, CopyMarker::Test(masters())]), |it, record| it.copy = record);
    all = vary(all, &[0, 1, 2, 3, 4, 5], |it, past| match past {
        0 => {}
        4 => it.is_node = true,
        1 => it.has_saved_keys = true,
        2 => it.has_kubeconfig = true,
        3 => it.peers = Recorded::Present(vec![PEER.to_owned()]),
        _ => (it.peers, it.memberships) = (Recorded::Damaged(String::new()), Recorded::Damaged(String::new())),
    });
    all.into_iter().map(|directory| Machine { directory, ends: BTreeSet::new() })
}

fn masters() -> Vec<String> {
    vec![OWN.to_owned(), PEER.to_owned()]
}

fn request() -> RejoinRequest {
    RejoinRequest { url: String::new(), token: String::new() }
}

fn original(members: usize) -> PreviousCluster {
    let members = masters().into_iter().take(members).map(|url| Member { peer_urls: vec![url], ..Member::default() });
    let members = Vec::from_iter(members);
    PreviousCluster { id: ORIGINAL, own: members[0].clone(), members, record: None }
}

/// Returns whether a restore has made the store, and no operator has said that it is a replacement.
fn lacks_purpose(directory: &MasterDirectory) -> bool {
    match &directory.restoring {
        Recorded::Present(record) => record.replacement.is_none(),
        Recorded::Damaged(_) => directory.store.exists(),
        Recorded::Missing => matches!(directory.unstarted, Some(Unstarted::Restore { .. })),
    }
}

fn for_each_restore(purpose: Purpose, check: impl Fn(&Machine, RestoreFacts<'_>, Place, Option<Machine>)) {
    let (snapshot, urls) = (&original(2), &masters());
    for machine in all_machines() {
        for (has_same_keys, was_ready, is_in_place) in
            [(false, false, false), (true, false, false), (true, true, false), (true, false, true)]
        {
            let facts = RestoreFacts {
                purpose,
                snapshot,
                original: urls,
                current: None,
                has_same_keys,
                keeps_keys: has_same_keys,
                is_in_place,
                was_ready,
            };
            if is_in_place && !lacks_purpose(&machine.directory) {
                assert!(machine.plan(Command::Restore(facts), SILENT).is_err(), "{machine:?}");
                continue;
            }
            for place in PLACES {
                let steps = machine.plan(Command::Restore(facts), place).ok().map(|plan| plan.steps);
                // A kill before the last step leaves the directory as it was.
                assert!(steps.iter().all(|steps| matches!(steps.last(), Some(Step::Commit(_)))));
                check(&machine, facts, place, steps.map(|steps| machine.after(&steps, steps.len())));
            }
        }
    }
}

#[test]
fn test_copy_ends_nothing_and_takes_neither_the_place_nor_the_address_of_a_master() {
    for_each_restore(Purpose::TestCopy, |before, _, place, after| {
        let directory = &before.directory;
        let has_run = directory.is_node || directory.has_kubeconfig || directory.peers.exists();
        let was_test = matches!(directory.copy, Recorded::Present(CopyMarker::Test(_)) | Recorded::Damaged(_));
        assert_eq!(after.is_none(), place.is_masters || (has_run && !was_test), "{before:?} {place:?}");
        if let Some(after) = after {
            assert!(after.ends.is_empty() && CopyMarker::is_test(&after.directory.copy), "{before:?}");
            assert!(after.serves(place) && !after.serves(AT_MASTER), "{before:?}");
        }
    });
}

#[test]
fn replacement_serves_only_if_the_original_has_no_quorum_or_this_master_was_ready_in_it() {
    for_each_restore(Purpose::Replace, |before, facts, place, after| {
        let is_one_of_several =
            facts.is_in_place && before.directory.unstarted == Some(Unstarted::Restore { has_peers: true });
        let may_end = |place: Place| {
            place.quorum.is_none() || (place.quorum == Some(ORIGINAL) && (facts.was_ready || is_one_of_several))
        };
        let Some(after) = after else {
            // Only a notice that the cluster goes on elsewhere blocks the recovery of a silent one.
            assert!(place.quorum.is_some() || before.directory.left_out.exists(), "{before:?}");
            return;
        };
        assert!(may_end(place), "{before:?} {place:?}");
        let repeated = RestoreFacts { was_ready: false, is_in_place: false, ..facts };
        assert_eq!(after.plan(Command::Restore(repeated), place).is_ok(), place.quorum.is_none(), "{before:?}");
        let rejoin = after.plan(Command::Rejoin(&request()), place).unwrap().steps;
        let mut abandoned = after.after(&rejoin, rejoin.len());
        abandoned.remove(REJOIN);
        assert!(!abandoned.serves(SILENT), "a rejoin that fails leads to the replacement: {before:?}");
        assert!(after.ends.contains(&ORIGINAL) || is_one_of_several, "{before:?}");
        let mut attended = after.clone();
        attended.directory.is_attended = true;
        assert!(!after.directory.copy.exists(), "{before:?}");
        assert!([place, SILENT, AT_MASTER].into_iter().all(|place| attended.serves(place)), "{before:?} {place:?}");
        let has_left_a_quorum = facts.was_ready && place.quorum.is_some();
        assert!(!has_left_a_quorum || !after.serves(SILENT), "it boots first after a power cut: {before:?}");
        assert!(facts.was_ready || (after.serves(SILENT) && after.serves(AT_MASTER)), "{before:?}");
        for first in PLACES {
            assert!(!attended.serves(first) || may_end(first), "{before:?} {first:?}");
            // The command has died, and the master starts some time later.
            let (serves, started) = after.start(first);
            let is_own_quorum = is_one_of_several && first.quorum == Some(ORIGINAL);
            assert!(!serves || first.quorum.is_none() || is_own_quorum, "{before:?} {first:?}");
            assert!(serves || !started.serves(SILENT), "a moment of silence undoes the rejection: {before:?}");
        }
    });
}

#[test]
fn no_start_makes_a_second_cluster_and_an_installation_predicts_the_start_of_a_machine_without_a_store() {
    let generated: Token = format!("K10{:064}::abcdef.0123456789abcdef", 0).parse().unwrap();
    let pre_shared: Token = "a-long-pre-shared-token".parse().unwrap();
    for machine in all_machines() {
        let directory = &machine.directory;
        for (join, token) in [None, Some("URL")]
            .into_iter()
            .flat_map(|join| [None, Some(&generated), Some(&pre_shared)].map(|token| (join, token)))
        {
            let flags = StartFlags { join, token };
            let planned = machine.plan(Command::Start(flags), SILENT);
            let is_checked =
                !directory.store.exists() && !directory.rejoin.exists() && (join.is_none() || token.is_some());
            assert_eq!(machine.plan(Command::Install(flags), SILENT).is_err(), is_checked && planned.is_err());
            let Ok(Plan { steps, next }) = planned else { continue };
            assert!((0..=steps.len()).all(|done| machine.after(&steps, done).ends.is_empty()), "{machine:?}");
            match next {
                Next::Rejoin => assert!(directory.rejoin.exists()),
                _ if directory.rejoin.exists() => panic!("the rejoin is ignored: {machine:?}"),
                Next::Join(..) => assert!(!directory.store.exists() && join.is_some(), "{machine:?}"),
                Next::Open(Bootstrap::Alone) if !directory.store.exists() => {
                    let has_past = directory.has_saved_keys || directory.has_kubeconfig || directory.peers.exists();
                    assert!(!has_past && !directory.joined.exists() && join.is_none(), "{machine:?}");
                }
                Next::Open(_) => {
                    let is_ended = directory.left_out.exists() && directory.store.present().is_some();
                    assert!(!lacks_purpose(directory) && !is_ended, "{machine:?}");
                }
                Next::AwaitPurpose(_) => assert!(lacks_purpose(directory), "{machine:?}"),
                Next::Exit => panic!("a start does nothing: {machine:?}"),
            }
        }
    }
}

#[test]
fn reset_rejoin_and_promotion_give_no_restore_a_purpose_and_can_be_repeated_after_a_kill() {
    let (alone, with_peer, request) = (&original(1), &original(2), &request());
    let reset = |was_ready, had_quorum, accepts_loss| Command::Reset {
        current: with_peer,
        assurance: Assurance { was_ready, had_quorum, accepts_loss },
    };
    let promote = |current, responding| Command::Promote { current, responding };
    let resets =
        [reset(false, false, false), reset(false, true, false), reset(true, true, false), reset(false, true, true)];
    let others = [Command::Rejoin(request), promote(alone, None), promote(alone, Some(PEER)), promote(with_peer, None)];
    for machine in all_machines().filter(|machine| machine.directory.store.present().is_some()) {
        let directory = &machine.directory;
        for (command, place) in
            resets.into_iter().chain(others).flat_map(|command| [(command, SILENT), (command, PLACES[2])])
        {
            let Ok(Plan { steps, .. }) = machine.plan(command, place) else { continue };
            for done in 0..=steps.len() {
                let after = machine.after(&steps, done);
                assert!(!lacks_purpose(directory) || !after.serves(SILENT), "{machine:?} {steps:?}");
                assert!(after.plan(command, place).is_ok(), "it cannot be repeated: {machine:?} {steps:?}");
                let is_promoted = directory.copy.exists() && !after.directory.copy.exists();
                let may_promote =
                    matches!(command, Command::Promote { current, responding: None } if current.members.len() == 1);
                assert!(!is_promoted || may_promote, "{machine:?} {steps:?}");
                if !after.ends.is_empty() {
                    let Command::Reset { assurance, .. } = command else { panic!("{steps:?} end a cluster") };
                    let has_quorum = assurance.had_quorum || place.quorum.is_some();
                    assert!(!has_quorum || assurance.was_ready || assurance.accepts_loss, "{machine:?}");
                    let is_plain =
                        !directory.copy.exists() && !directory.left_out.exists() && !directory.restoring.exists();
                    assert!(is_plain && after.ends.contains(&ORIGINAL), "{machine:?}");
                }
            }
        }
    }
}

#[test]
fn reset_of_a_store_that_was_put_back_ends_the_cluster_that_had_replaced_it() {
    let directory = MasterDirectory {
        store: Recorded::Present(ORIGINAL),
        memberships: Recorded::Present([ORIGINAL, UNKNOWN].into()),
        peers: Recorded::Present(vec![PEER.to_owned()]),
        ..MasterDirectory::default()
    };
    let reset = Command::Reset { current: &original(1), assurance: Assurance::default() };
    let plan = Machine { directory, ends: BTreeSet::new() }.plan(reset, PLACES[3]).unwrap();
    let expected =
        Succession { clusters: [ORIGINAL, UNKNOWN].into(), peer_urls: [PEER.to_owned()].into(), spared: [].into() };
    assert_eq!(plan.succession(), Some(&expected));
}

#[test]
fn ready_clone_of_a_sole_master_does_not_replace_the_running_original() {
    let directory = MasterDirectory { store: Recorded::Present(ORIGINAL), ..MasterDirectory::default() };
    let facts = RestoreFacts {
        purpose: Purpose::Replace,
        snapshot: &original(2),
        original: &[],
        current: None,
        has_same_keys: true,
        keeps_keys: true,
        is_in_place: false,
        was_ready: true,
    };
    let mut machine = Machine { directory, ends: BTreeSet::new() };
    assert!(machine.plan(Command::Restore(facts), PLACES[2]).is_err());
    machine.directory.peers = Recorded::Present(vec![PEER.to_owned()]);
    assert!(machine.plan(Command::Restore(facts), PLACES[2]).is_ok());
}
