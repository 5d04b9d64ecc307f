//! Runs the node agent's pod management inside the simulation, from one start of the agent to its end. Dropping the agent simulates
//! `kill -9`.

use std::sync::Arc;

use features::Features;
use node_core::config::KubeletConfig;
use node_core::events::Recorder;
use node_core::requirements::Amount;
use node_core::shutdown::Shutdown;
use node_core::termination::Records;
use node_resources::allocation::Allocations;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::cri_server;
use super::world::World;
use crate::admission::Admitter;
use crate::dispatch::Pods;
use crate::interfaces::{Dependencies, NodeFacts, Runtime};
use crate::pleg;
use crate::shutdown::manager::Manager;
use crate::shutdown::plan::Plan;

const MEMORY: i64 = 1 << 30;

pub(super) struct Agent {
    pub pods: Arc<Pods>,
    pub shutdown: Shutdown,
    world: World,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

fn dependencies(world: &World, stop: &CancellationToken) -> Dependencies {
    let fake = Arc::new(world.clone());
    let runtime: Arc<dyn Runtime> =
        if world.uses_grpc { Arc::new(cri_server::connect(world.clone(), stop.clone())) } else { fake.clone() };
    let capacity = Amount { cpu: 1000, memory: MEMORY };
    Dependencies {
        runtime,
        volumes: fake.clone(),
        api: fake.clone(),
        clock: fake.clone(),
        launcher: fake.clone(),
        resources: fake.clone(),
        network: fake,
        recorder: Recorder::silent(),
        sandboxes: Arc::default(),
        allocations: Arc::new(Allocations::new(world.directory.join("pods"), capacity, Default::default())),
        terminations: Records::new(&world.directory),
        facts: NodeFacts {
            host_ips: vec!["192.0.2.1".into()],
            runtime_name: "fake".into(),
            features: Features::NEWEST,
        },
        self_fence: None,
    }
}

impl Agent {
    pub fn start(world: &World) -> Agent {
        world.state().log("the agent starts");
        let (shutdown, stop) = (Shutdown::default(), CancellationToken::new());
        let admitter = Admitter {
            shutdown: shutdown.clone(),
            node: Default::default(),
            allocatable: [("pods".into(), 10), ("memory".into(), MEMORY)].into(),
            devices: watch::channel(Default::default()).1,
            runtime_features: Default::default(),
            app_armor: false,
            sysctls: Default::default(),
        };
        let pods = Pods::new(Arc::new(dependencies(world, &stop)), admitter, stop.clone());
        let manager = Manager {
            data_dir: world.directory.clone(),
            may_boot_offline: false,
            node_name: "node".into(),
            pods: pods.clone(),
            shutdown: shutdown.clone(),
            plan: Plan::of(&KubeletConfig::default()).expect("graceful shutdown is on by default"),
        };
        let pleg = pleg::run((pods.clone(), Default::default()), stop.clone());
        let task = tokio::spawn(async move {
            let pods = manager.pods.clone();
            pods.restore().await;
            futures::join!(pleg, manager.run(), pods.run());
        });
        Agent { pods, shutdown, world: world.clone(), stop, task }
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        self.stop.cancel();
        self.task.abort();
        let mut state = self.world.state();
        state.run += 1;
        // These are in the agent's memory.
        state.held.retain(|(_, kind)| !matches!(*kind, "watches" | "address"));
    }
}
