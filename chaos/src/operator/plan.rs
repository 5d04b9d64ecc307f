//! Draws the steps of a seed. It strings procedures together and adds slips to them, because steps that are drawn one by one would hardly
//! ever reach a state such as a restore after a finished rotation. It does not know how a step has ended.

use clap::ValueEnum;
use testbed::Random;

use super::step::{Action, Credential, Damage, Flags, Mistake, Role, Step, Token};

const MACHINES: usize = 3;
/// The machine that founds the first cluster.
const FIRST: usize = 0;
const ROLES: [Role; 5] = [Role::Server, Role::Server, Role::Agent, Role::Agent, Role::Witness];
const FAULTS: [Action; 5] = [
    Action::Damage(Damage::Stop),
    Action::Damage(Damage::Typo),
    Action::Damage(Damage::Build),
    Action::Unplug,
    Action::PowerCycle,
];
const PROCEDURES: [fn(&mut Random) -> Vec<Step>; 9] =
    [join, join, join_from_another_cluster, configure, remove, rotate_and_restore, recover, upgrade, undo];

/// Detours begin only after this many steps, so that the short sequences which tests and the manual name by their seeds have none.
const STEPS_WITHOUT_DETOURS: usize = 13;

/// A fixed sequence, which is drawn between procedures and can also run alone.
#[derive(Clone, Copy, ValueEnum)]
pub enum Detour {
    RestoreTwice,
    LoseKeyFiles,
    ChangeDataDir,
    JoinStoppedMaster,
}

impl Detour {
    /// Returns the steps for new machines.
    pub fn alone(self) -> Vec<Step> {
        [vec![Action::Found.on(FIRST)], self.steps(1)].concat()
    }

    fn steps(self, other: usize) -> Vec<Step> {
        let join = |role| Action::Join { role, master: FIRST, token: Token::PreShared }.on(other);
        let replace = |kind| all_on(FIRST, [Action::Rotate(kind), Action::Revoke(kind)]);
        let restore = || Action::Restore { of: FIRST };
        let new_cas = vec![Action::Revoke(Credential::InternalCa).on(FIRST)];
        match self {
            Self::RestoreTwice => {
                let copy = [Action::Snapshot.on(FIRST), restore().on(other), Action::Install(Flags::None).on(other)];
                let again = &copy[..2];
                [&copy[..], &replace(Credential::ServiceAccountToken)[..], again, &new_cas[..], again].concat()
            }
            Self::LoseKeyFiles => {
                let lose = |file| all_on(FIRST, [Action::Damage(file), restore()]);
                let lose_and_start = |file| all_on(FIRST, [Action::Damage(file), Action::Repair, restore()]);
                let saved = vec![Action::Snapshot.on(FIRST)];
                [
                    saved,
                    new_cas,
                    replace(Credential::ServiceAccountToken),
                    lose(Damage::TokenFile),
                    lose(Damage::SigningKey),
                    lose(Damage::CaFile),
                    lose_and_start(Damage::SigningKey),
                    lose_and_start(Damage::CaFile),
                    lose_and_start(Damage::TokenFile),
                ]
                .concat()
            }
            Self::ChangeDataDir => vec![
                join(Role::Agent),
                Action::Deploy { node: other }.on(FIRST),
                Action::ChangeDataDir { moves_data: false }.on(other),
                Action::ChangeDataDir { moves_data: true }.on(other),
            ],
            Self::JoinStoppedMaster => {
                vec![
                    join(Role::Agent),
                    Action::Damage(Damage::Stop).on(FIRST),
                    join(Role::Server),
                    Action::Repair.on(FIRST),
                ]
            }
        }
    }
}

/// Returns the first `length` steps of a seed.
pub fn draw(seed: u64, length: usize) -> Vec<Step> {
    let random = &mut Random::new(seed);
    let mut steps = vec![Action::Found.on(FIRST), Action::Deploy { node: FIRST }.on(FIRST)];
    while steps.len() < length {
        let mut procedures = PROCEDURES;
        random.shuffle(&mut procedures);
        for procedure in procedures {
            if steps.len() >= STEPS_WITHOUT_DETOURS && random.percent(30) {
                let detour = *random.pick(Detour::value_variants());
                steps.extend(detour.steps(other_machine(random)));
            }
            let mut drawn = procedure(random);
            while random.percent(45) {
                slip(&mut drawn, random);
            }
            steps.append(&mut drawn);
        }
    }
    steps.truncate(length);
    steps
}

/// Repeats a step, swaps two, moves one to another machine, or lets a machine fail before one.
fn slip(steps: &mut Vec<Step>, random: &mut Random) {
    let at = random.index(steps.len());
    match random.below(4) {
        0 => steps.insert(at, steps[at].clone()),
        1 => steps.swap(at, at.saturating_sub(1)),
        2 => steps[at].machine = random.index(MACHINES),
        _ => {
            let machine = random.index(MACHINES);
            steps.insert(at, random.pick(&FAULTS).clone().on(machine));
            steps.extend([Action::Status.on(machine), Action::Repair.on(machine)]);
        }
    }
}

fn other_machine(random: &mut Random) -> usize {
    1 + random.index(MACHINES - 1)
}

fn mostly_first(random: &mut Random) -> usize {
    if random.percent(70) { FIRST } else { other_machine(random) }
}

fn all_on(machine: usize, actions: impl IntoIterator<Item = Action>) -> Vec<Step> {
    actions.into_iter().map(|action| action.on(machine)).collect()
}

fn join_first(random: &mut Random) -> Action {
    let role = *random.pick(&ROLES);
    let token = match random.below(6) {
        0 => Token::Created { by: mostly_first(random), role: *random.pick(&ROLES) },
        1 | 2 => Token::PreShared,
        _ => Token::Created { by: FIRST, role },
    };
    Action::Join { role, master: FIRST, token }
}

fn join(random: &mut Random) -> Vec<Step> {
    let node = other_machine(random);
    let again = if random.percent(50) { node } else { random.index(MACHINES) };
    vec![join_first(random).on(node), Action::Deploy { node }.on(FIRST), join_first(random).on(again)]
}

fn join_from_another_cluster(random: &mut Random) -> Vec<Step> {
    all_on(other_machine(random), [Action::Found, join_first(random)])
}

fn configure(random: &mut Random) -> Vec<Step> {
    let flags = [Flags::None, Flags::Config, Flags::NoStart, Flags::MaxPods(random.between(20, 100))];
    let edit = Action::Edit(random.between(20, 100));
    all_on(mostly_first(random), [edit, Action::Install(*random.pick(&flags)), Action::Install(*random.pick(&flags))])
}

fn remove(random: &mut Random) -> Vec<Step> {
    let machine = random.index(MACHINES);
    match random.below(3) {
        0 => all_on(machine, [Action::DeclinePurge, Action::Uninstall, Action::Install(Flags::None)]),
        _ if machine == FIRST => all_on(machine, [Action::Snapshot, Action::Purge, Action::Found]),
        _ => all_on(machine, [Action::Purge, join_first(random)]),
    }
}

fn rotate_and_restore(random: &mut Random) -> Vec<Step> {
    let mut actions = vec![Action::Snapshot];
    for kind in [Credential::Certificate, Credential::ServiceAccountToken] {
        if random.percent(50) {
            actions.extend([Action::Rotate(kind), Action::Revoke(kind)]);
        }
    }
    let optional = [
        Action::Revoke(Credential::JoinToken),
        Action::Revoke(Credential::PreSharedToken),
        Action::RotateDataKey,
        Action::Damage(Damage::Datastore),
    ];
    actions.extend(optional.into_iter().filter(|_| random.percent(50)));
    actions.push(Action::Restore { of: FIRST });
    let mut steps = all_on(FIRST, actions);
    steps.push(Action::Join { role: Role::Agent, master: FIRST, token: Token::PreShared }.on(other_machine(random)));
    steps
}

fn recover(random: &mut Random) -> Vec<Step> {
    let of = mostly_first(random);
    let mut steps = vec![Action::Snapshot.on(of), Action::Deploy { node: of }.on(of)];
    steps.extend(match random.below(3) {
        0 => all_on(FIRST, [Action::Reset]),
        1 => all_on(mostly_first(random), [Action::Restore { of }]),
        _ => all_on(
            of,
            [Action::Damage(Damage::Datastore), Action::Install(Flags::None), Action::Status, Action::Restore { of }],
        ),
    });
    steps.push(Action::Rejoin { master: FIRST }.on(other_machine(random)));
    steps
}

fn upgrade(random: &mut Random) -> Vec<Step> {
    let broken = mostly_first(random);
    vec![
        Action::Upgrade(random.between(1, 9999)).on(FIRST),
        Action::Deploy { node: FIRST }.on(FIRST),
        Action::Damage(Damage::Build).on(broken),
        Action::RollBack.on(*random.pick(&[FIRST, broken])),
        Action::Repair.on(broken),
    ]
}

fn undo(random: &mut Random) -> Vec<Step> {
    let mistake = *random.pick(&[Mistake::ScaleUp, Mistake::Rescue, Mistake::Trial]);
    all_on(FIRST, [Action::Mistake(mistake), Action::Undo { partial: random.percent(50) }])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fewer_steps_of_a_seed_are_the_beginning_of_its_sequence() {
        for seed in 0..100 {
            assert_eq!(draw(seed, 10), draw(seed, 100)[..10]);
            assert_ne!(draw(seed, 100), draw(seed + 1, 100));
        }
    }
}
