//! The clients of the reference cluster test. Each sends requests continuously on its own thread, and records every failure and every time
//! that a pod on another machine starts to serve it.

mod database;
mod sockets;
mod watch;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tests::eventually;

use super::findings::{Incident, Part};
use super::programs::{DATABASE_NAMESPACE, DATABASE_NODE};
use super::site::{DATABASE_ADDRESS, ECHO_ADDRESS, MACHINES, Site};
use super::{TIMEOUT, gitops};

const PAUSE: Duration = Duration::from_secs(1);
/// The timeout after which a missing response counts as a failure.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

enum Response {
    Served,
    /// A test client's request was served by the pod on the named machine. Session affinity requires that the same pod serves the client's
    /// later requests.
    ServedOn(String),
    /// A test client has found that data is missing although its write was acknowledged. The string describes the loss.
    Lost(String),
}

type Request = Box<dyn FnMut() -> Result<Response> + Send>;

/// A record of the responses and incidents that one client has seen. It does no I/O.
struct Record {
    name: String,
    depends_on: Vec<Part>,
    server: Option<String>,
    /// The machines whose pods served this test client earlier in the current test step, before it was switched to another one. The client
    /// may still reach those pods. As with kube-proxy, the conntrack entry of a failed connection stays for two minutes, and sends a new
    /// connection from the same source port to the same pod.
    former_servers: Vec<String>,
    /// When the last successful request began.
    served_at: Option<Instant>,
    last_error: String,
    incidents: Vec<Incident>,
}

impl Record {
    fn new(name: &str, depends_on: &[Part]) -> Self {
        Self {
            name: name.to_owned(),
            depends_on: depends_on.to_vec(),
            server: None,
            former_servers: Vec::new(),
            served_at: None,
            last_error: String::new(),
            incidents: Vec::new(),
        }
    }

    fn note(&mut self, began: Instant, response: Result<Response>) {
        let mut depends_on = self.depends_on.clone();
        depends_on.extend(self.server.clone().map(Part::Machine));
        if response.is_ok() {
            self.served_at = Some(began);
        }
        let what = match response {
            Ok(Response::Served) => return,
            Ok(Response::ServedOn(now)) => match self.server.replace(now.clone()) {
                Some(before) if before != now => {
                    self.former_servers.push(before.clone());
                    format!("it has moved from {before} to {now}")
                }
                _ => return,
            },
            Ok(Response::Lost(what)) => {
                depends_on.clear();
                what
            }
            Err(error) => {
                depends_on.extend(self.former_servers.iter().cloned().map(Part::Machine));
                self.last_error = format!("{error:#}").trim().replace('\n', " ");
                self.last_error.clone()
            }
        };
        self.incidents.push(Incident {
            subject: self.name.clone(),
            what: format!("{what} at {:.1}", jiff::Timestamp::now()),
            depends_on,
        });
    }
}

#[derive(Default)]
pub struct Clients {
    running: Vec<(Arc<Mutex<Record>>, JoinHandle<()>)>,
    stop: Arc<AtomicBool>,
}

fn locked(record: &Mutex<Record>) -> MutexGuard<'_, Record> {
    record.lock().expect("a record does not panic")
}

impl Clients {
    pub fn start(site: &Site) -> Result<Self> {
        use Part::{Api, Network, Sessions};
        let mut clients = Self::default();
        for (name, machine) in &site.machines {
            let address = machine.host.address;
            let path = [Network, Part::machine(name)];
            let sticky_path = [Network, Sessions, Part::machine(name)];
            for (kind, depends_on, request) in [
                ("a connection", &path[..], sockets::connection(address)),
                ("a sticky session", &sticky_path[..], sockets::session(address)),
                ("a UDP flow", &path[..], sockets::flow(address)?),
                ("a DNS client", &path[..], sockets::lookups(address)),
            ] {
                clients.add(&format!("{kind} at {name}"), depends_on, request);
            }
        }
        let pool = sockets::connection(site.network.address(ECHO_ADDRESS));
        clients.add("a connection at a pool address", &[Network, Sessions], pool);

        let writer = database::writer(site.network.address(DATABASE_ADDRESS));
        let (node, namespace) = (DATABASE_NODE, DATABASE_NAMESPACE);
        let path = [Part::machine(node), Part::namespace(namespace)];
        let path = [&path[..], &[Network, Sessions]].concat();
        clients.add("the database's client", &path, writer);

        // Any node may hold Traefik's address.
        let path = [Network, Sessions, Part::namespace("traefik")];
        let path = [&MACHINES.map(Part::machine)[..], &path].concat();
        let ingress = gitops::ingress_address(site)?;
        let visitor = move || gitops::page(ingress).map(|_| Response::Served);
        clients.add("the shop's visitor", &path, Box::new(visitor));

        clients.add("a watch", &[Api], watch::watcher(&site.kubectl)?);
        Ok(clients)
    }

    fn add(&mut self, name: &str, depends_on: &[Part], mut request: Request) {
        let record = Arc::new(Mutex::new(Record::new(name, depends_on)));
        let (shared, stop) = (record.clone(), self.stop.clone());
        let thread = std::thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                let (began, response) = (Instant::now(), request());
                locked(&shared).note(began, response);
                std::thread::park_timeout(PAUSE);
            }
        });
        self.running.push((record, thread));
    }

    /// Waits until every client has completed a successful request that began after this call.
    pub fn wait_until_served(&self) -> Result<()> {
        let now = Some(Instant::now());
        eventually("all clients are served", TIMEOUT, || {
            for record in self.running.iter().map(|(record, _)| locked(record)) {
                let (name, error) = (&record.name, &record.last_error);
                ensure!(record.served_at > now, "{name}: {error}");
            }
            Ok(())
        })
    }

    pub fn take_incidents(&self) -> Vec<Incident> {
        let records = self.running.iter().map(|(record, _)| locked(record));
        let lists = records.map(|mut record| {
            record.former_servers.clear();
            std::mem::take(&mut record.incidents)
        });
        lists.flatten().collect()
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for (_, thread) in self.running.drain(..) {
            // A client that has panicked is no longer served, which has failed the run.
            let _ = thread.join();
        }
    }
}

#[test]
fn client_failure_is_attributed_to_the_machines_that_served_it_but_data_loss_is_never_excused() {
    let mut record = Record::new("client", &[Part::Network]);
    let on = |name: &str| Ok(Response::ServedOn(name.to_owned()));
    let (failed, lost) = (anyhow::anyhow!("reset"), Response::Lost("a row".to_owned()));
    for response in [on("a"), on("a"), on("b"), Err(failed), on("b"), Ok(lost)] {
        record.note(Instant::now(), response);
    }
    let causes = record.incidents.iter().map(|one| one.depends_on.clone());
    let (a, b) = (Part::machine("a"), Part::machine("b"));
    let expected = [vec![Part::Network, a.clone()], vec![Part::Network, b, a], vec![]];
    assert_eq!(causes.collect::<Vec<_>>(), expected);
}
