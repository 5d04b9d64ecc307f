//! Lists the operating procedures from Xebec's manual that the test performs, and chooses which one runs next. It does no I/O.

use std::collections::VecDeque;
use std::fmt;

use anyhow::{Result, ensure};
use clap::ValueEnum;
use testbed::Random;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Procedure {
    /// A master is lost, and an empty machine joins under its name, without the cluster's flags.
    ReplaceMaster,
    /// A master is removed, and joins again with its old data directory.
    Rejoin,
    /// A witness takes the place of the third master.
    AddWitness,
    /// A master takes the place of the witness.
    RemoveWitness,
    RotateEncryptionKey,
    RotateCertificates,
    RotateServiceAccountKey,
    /// The first step of a CA rotation.
    RotateCa,
    /// The last step of a CA rotation.
    FinishCa,
    Snapshot,
    /// One master restores the last snapshot while the other members are still running. Those members then rejoin it.
    Restore,
    /// The cluster is restored from the continuous backup, to a time before a rotation of the encryption key.
    RestoreToTime,
    /// A namespace is deleted, and `xebec undo` brings it back.
    Undo,
    /// A copy of the cluster is restored from the last snapshot on another machine, while the cluster keeps running.
    TestBackup,
    /// A majority of the masters is lost, and the cluster is reset so that the surviving master is its only member.
    Reset,
    /// Both masters are lost with their disks, and the cluster is recovered from the witness.
    RecoverFromWitness,
    /// All machines restart in turn, with the program of --upgrade-to if there is one.
    Upgrade,
    /// All machines are rolled back to the older binary, which --program names.
    RollBack,
    /// The masters' heartbeat keys are removed through etcd's API.
    RemoveHeartbeats,
}

impl fmt::Display for Procedure {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

/// The facts about the cluster that decide which of the manual's procedures can run next.
#[derive(Debug, Default)]
struct State {
    has_two_versions: bool,
    runs_older_version: bool,
    has_witness: bool,
    has_snapshot: bool,
    has_two_cas: bool,
}

impl State {
    fn allows(&self, procedure: Procedure) -> bool {
        match procedure {
            Procedure::Upgrade | Procedure::Snapshot | Procedure::RotateEncryptionKey => true,
            // The run tests the newer version's procedures. The older one only leaves data for it.
            _ if self.runs_older_version => false,
            Procedure::RollBack => self.has_two_versions,
            Procedure::AddWitness => !self.has_witness,
            Procedure::RemoveWitness | Procedure::RecoverFromWitness => self.has_witness,
            Procedure::Restore | Procedure::TestBackup => self.has_snapshot,
            Procedure::RotateCa => !self.has_two_cas,
            Procedure::FinishCa => self.has_two_cas,
            _ => true,
        }
    }

    fn apply(&mut self, procedure: Procedure) {
        match procedure {
            Procedure::Upgrade => self.runs_older_version = false,
            Procedure::RollBack => self.runs_older_version = true,
            Procedure::AddWitness => self.has_witness = true,
            Procedure::RemoveWitness => self.has_witness = false,
            Procedure::Snapshot => self.has_snapshot = true,
            Procedure::RotateCa => self.has_two_cas = true,
            Procedure::FinishCa => self.has_two_cas = false,
            _ => {}
        }
    }
}

pub struct Plan {
    state: State,
    given: Option<VecDeque<Procedure>>,
    /// The procedures that are left to draw. They are drawn without replacement, so that a short run also has most of them.
    deck: Vec<Procedure>,
    random: Random,
}

impl Plan {
    pub fn new(seed: u64, given: &[Procedure], has_two_versions: bool) -> Self {
        Self {
            state: State { has_two_versions, runs_older_version: has_two_versions, ..State::default() },
            given: (!given.is_empty()).then(|| given.iter().copied().collect()),
            deck: Vec::new(),
            random: Random::new(seed),
        }
    }

    pub fn next(&mut self, time_is_left: bool) -> Result<Option<Procedure>> {
        let next = match &mut self.given {
            Some(given) => given.pop_front(),
            None => time_is_left.then(|| self.draw()),
        };
        if let Some(next) = next {
            let state = &mut self.state;
            ensure!(state.allows(next), "--procedures: {next} is impossible in {state:?}");
            state.apply(next);
        }
        Ok(next)
    }

    fn draw(&mut self) -> Procedure {
        loop {
            if let Some(at) = self.deck.iter().position(|one| self.state.allows(*one)) {
                return self.deck.remove(at);
            }
            let mut drawn = Procedure::value_variants().to_vec();
            drawn.retain(|one| !self.deck.contains(one));
            self.random.shuffle(&mut drawn);
            self.deck.append(&mut drawn);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_plan_of_admin_procedures_soon_includes_every_procedure_for_any_seed() {
        for seed in 0..200 {
            let mut plan = Plan::new(seed, &[], true);
            let drawn: Vec<_> = (0..54).flat_map(|_| plan.next(true).unwrap()).collect();
            for procedure in Procedure::value_variants() {
                assert!(drawn.contains(procedure), "seed {seed} lacks {procedure}");
            }
        }
    }

    #[test]
    fn plan_of_admin_procedures_rejects_a_restore_before_any_snapshot_was_taken() {
        assert!(Plan::new(0, &[Procedure::Restore], false).next(true).is_err());
    }
}
