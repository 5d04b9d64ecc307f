//! A cluster for a test that injects faults. Each machine has a host, a disk and a clock of its own.

use std::time::Duration;

use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use testbed_core::HungMount;

use crate::faults::{Delays, Fault, MemoryCap, PacketLoss, Resource, hang_empty_dirs};
use crate::flags::{NO_DISK_EVICTION, api_url};
use crate::machine::Machine;
use crate::network::Network;
use crate::plan::{Admin, Plan, Planned, START_TIMEOUT};
use crate::wait::eventually;

/// Masters and agents on one network. It needs root in a sandbox, and is removed when dropped.
pub struct Testbed {
    /// The masters, and then the agents.
    pub machines: Vec<Machine>,
    /// The faults that are in effect, each with the index of its machine.
    faults: Vec<(usize, Fault)>,
    delays: Delays,
    hung_mounts: Vec<HungMount>,
    memory_caps: Vec<MemoryCap>,
    pub network: Network,
}

impl Testbed {
    /// Starts the machines of `plan`, and returns when all masters vote and all nodes are Ready.
    pub fn start(plan: &Plan) -> Result<Self> {
        let mut testbed = Self {
            machines: Vec::new(),
            faults: Vec::new(),
            delays: Delays::default(),
            hung_mounts: Vec::new(),
            memory_caps: Vec::new(),
            network: Network::new()?,
        };
        for planned in plan.machines() {
            testbed.add(plan, &planned)?;
        }
        let first = admin(testbed.machines.first().context("the plan is empty")?);
        eventually("the cluster is complete", START_TIMEOUT, || first.check_complete(plan))?;
        Ok(testbed)
    }

    fn add(&mut self, plan: &Plan, planned: &Planned) -> Result<()> {
        let host = self.network.host(planned.last)?;
        let mut machine = Machine::for_faults(host, planned)?;
        let (address, first) = (machine.host.address, self.machines.first());
        let master = first.map_or(address, |first| first.host.address);
        let mut arguments = plan.arguments(planned, machine.data_dir(), address, master);
        // The plan's own flags follow, and override it.
        arguments.insert(1, NO_DISK_EVICTION.to_owned());
        if let Some(first) = first.map(admin) {
            let token = eventually("a token is made", START_TIMEOUT, || first.token(planned))?;
            arguments.push(format!("--token={token}"));
            if planned.is_master {
                arguments.push(format!("--join={}", api_url(master)));
            }
        }
        machine.arguments = arguments;
        machine.spawn()?;
        if planned.is_master {
            eventually(&planned.name, START_TIMEOUT, || admin(&machine).check_api())?;
        }
        self.machines.push(machine);
        Ok(())
    }

    /// Injects `fault` into the machine with this index, in addition to any faults that are already in effect. It lasts until
    /// [`Testbed::heal`] is called.
    pub fn inject(&mut self, index: usize, fault: Fault) -> Result<()> {
        let machine = self.machines.get_mut(index).context("no such machine")?;
        self.faults.push((index, fault));
        match fault {
            Fault::Partition | Fault::Loss { .. } | Fault::Delay(_) => self.update_links(),
            Fault::SlowDisk(delay) => machine.preload().set_fsync_delay(delay),
            Fault::FullDisk => {
                machine.disk().fill(Resource::Bytes);
                Ok(())
            }
            Fault::HungMount => {
                self.hung_mounts.extend(hang_empty_dirs(machine.data_dir())?);
                Ok(())
            }
            Fault::MemoryCap { bytes } => {
                self.memory_caps.push(MemoryCap::on(machine.process.as_ref().context("not running")?, bytes)?);
                Ok(())
            }
            Fault::ClockJump { seconds } => machine.preload().set_clock(seconds),
            Fault::Pause => {
                let process = machine.process.as_ref().context("not running")?;
                process.send(Signal::SIGSTOP)
            }
            Fault::Kill => machine.kill(),
        }
    }

    /// Ends all faults, and starts every process that has ended, as a service manager does. It does not wait for the recovery.
    pub fn heal(&mut self) -> Result<()> {
        self.end_faults()?;
        for machine in &mut self.machines {
            let runs = match &mut machine.process {
                Some(process) => process.ended()?.is_none(),
                None => false,
            };
            if !runs {
                machine.spawn()?;
            }
        }
        Ok(())
    }

    fn end_faults(&mut self) -> Result<()> {
        self.faults.clear();
        self.hung_mounts.clear();
        self.memory_caps.clear();
        self.update_links()?;
        for machine in &self.machines {
            machine.preload().reset()?;
            machine.disk().empty();
            if let Some(process) = &machine.process {
                process.send(Signal::SIGCONT)?;
            }
        }
        Ok(())
    }

    fn update_links(&mut self) -> Result<()> {
        let hosts: Vec<_> = self.machines.iter().map(|one| &one.host).collect();
        for (a, host) in hosts.iter().enumerate() {
            let losses = (0..hosts.len())
                .map(|b| PacketLoss { from: hosts[b].address, percent: link(&self.faults, a, b).loss_percent });
            let losses: Vec<_> = losses.filter(|loss| loss.percent > 0).collect();
            host.set_losses(&losses)?;
        }
        let round_trip = |a, b| link(&self.faults, a, b).round_trip;
        self.delays.set(&hosts, round_trip)
    }
}

impl Drop for Testbed {
    /// Ends all injected faults before the testbed's machines are dropped, because a paused or isolated machine could not stop cleanly.
    fn drop(&mut self) {
        if !self.faults.is_empty()
            && let Err(error) = self.end_faults()
        {
            eprintln!("ending the faults: {error:#}");
        }
    }
}

fn admin(machine: &Machine) -> Admin<'_> {
    Admin::new(&machine.program, machine.data_dir())
}

/// The packet loss and round-trip time that are injected between two test machines.
#[derive(Debug, Default, PartialEq)]
struct Link {
    loss_percent: u64,
    round_trip: Duration,
}

/// Returns the packet loss and the delay of the network path between the machines `a` and `b`. Each is the worst that a fault of either
/// machine causes.
fn link(faults: &[(usize, Fault)], a: usize, b: usize) -> Link {
    let mut link = Link::default();
    let at_an_end = |index: usize| a != b && (index == a || index == b);
    for (_, fault) in faults.iter().filter(|(index, _)| at_an_end(*index)) {
        match *fault {
            Fault::Partition => link.loss_percent = 100,
            Fault::Loss { percent } => link.loss_percent = link.loss_percent.max(percent),
            Fault::Delay(delay) => link.round_trip = link.round_trip.max(delay),
            _ => {}
        }
    }
    link
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_between_two_machines_combines_the_worst_network_faults_of_both() {
        let faults = [
            (0, Fault::Partition),
            (1, Fault::Loss { percent: 15 }),
            (1, Fault::Delay(Duration::from_millis(200))),
            (2, Fault::Pause),
        ];
        for (a, b, loss_percent, millis) in
            [(0, 0, 0, 0), (0, 1, 100, 200), (2, 0, 100, 0), (1, 2, 15, 200), (2, 3, 0, 0)]
        {
            let expected = Link { loss_percent, round_trip: Duration::from_millis(millis) };
            assert_eq!(link(&faults, a, b), expected, "between {a} and {b}");
        }
    }
}
