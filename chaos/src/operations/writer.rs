//! The write load during operator procedures: a client that creates numbered Secrets through the masters' virtual IP address. It writes
//! Secrets because reading them back also proves that the encryption keys were preserved.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use bench::Kubeconfig;
use hyper::Method;
use serde_json::json;
use tokio_util::task::AbortOnDropHandle;

use super::ledger::Ledger;
use super::list;
use crate::cluster::{Api, Cluster};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const PAUSE: Duration = Duration::from_millis(400);
const WRITE_LIMIT: Duration = Duration::from_secs(3);

pub struct Writer {
    state: Rc<State>,
    _task: AbortOnDropHandle<()>,
}

struct State {
    ledger: RefCell<Ledger>,
    kubeconfig: RefCell<Kubeconfig>,
    acknowledged: Cell<u64>,
}

impl Writer {
    pub fn start(cluster: &Cluster) -> Result<Self> {
        let state = Rc::new(State {
            ledger: RefCell::default(),
            kubeconfig: RefCell::new(at_virtual_ip(cluster)?),
            acknowledged: Cell::new(0),
        });
        let _task = AbortOnDropHandle::new(tokio::task::spawn_local(write(state.clone())));
        Ok(Self { state, _task })
    }

    pub fn ledger(&self) -> RefMut<'_, Ledger> {
        self.state.ledger.borrow_mut()
    }

    pub fn acknowledged(&self) -> u64 {
        self.state.acknowledged.get()
    }

    pub fn reload_kubeconfig(&self, cluster: &Cluster) -> Result<()> {
        self.state.kubeconfig.replace(at_virtual_ip(cluster)?);
        Ok(())
    }
}

fn at_virtual_ip(cluster: &Cluster) -> Result<Kubeconfig> {
    Ok(Kubeconfig { host: cluster.network.api_vip().to_string(), ..cluster.kubeconfig(0)? })
}

async fn write(state: Rc<State>) {
    loop {
        let number = state.ledger.borrow_mut().send();
        let name = number.to_string();
        let secret = json!({"metadata": {"name": name}, "stringData": {"name": name}}).to_string();
        // A new connection each time, so that whoever else claims the address gets writes.
        let mut api = Api::new(state.kubeconfig.borrow().clone());
        if api.ok(Method::POST, SECRETS, &secret, WRITE_LIMIT).await.is_ok() {
            state.ledger.borrow_mut().acknowledge(number);
            state.acknowledged.update(|count| count + 1);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Lists the numbered Secrets that the test's writer has created, through `api`, and returns their numbers. Fails if one of the Secrets has
/// the wrong value.
pub async fn stored(api: &mut Api) -> Result<BTreeSet<u64>> {
    let mut numbers = BTreeSet::new();
    for secret in list(api, SECRETS).await? {
        let name = secret["metadata"]["name"].as_str().context("a name")?;
        let is_intact = secret["data"]["name"] == BASE64_STANDARD.encode(name);
        ensure!(is_intact, "a Secret has the wrong value: {secret}");
        numbers.insert(name.parse()?);
    }
    Ok(numbers)
}
