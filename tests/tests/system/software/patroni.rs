//! Tests PostgreSQL managed by Patroni, which keeps its cluster state in the Kubernetes API.

use anyhow::{Result, ensure};
use tests::{Kubectl, eventually, python_clients};

use super::{WAIT_TIMEOUT, programs};

const PATRONI: &str = include_str!("patroni.yaml");

/// Runs an SQL statement through PostgreSQL's Service from one of its pods, and returns the result.
fn ask(kubectl: &Kubectl, pod: &str, statement: &str) -> Result<String> {
    let psql = format!("{}/bin/psql", programs()?.1);
    let connection = "host=sql user=postgres password=helm dbname=postgres connect_timeout=5";
    let response = kubectl.run(&format!("exec {pod} -- {psql} -Atq '{connection}' -c '{statement}'"))?;
    Ok(response.trim().to_owned())
}

/// Returns the name of the pod that Patroni has labelled as the primary.
fn leader(kubectl: &Kubectl) -> Result<String> {
    let leading = "get pods -l cluster-name=sql,role=primary -o jsonpath={.items[*].metadata.name}";
    let name = kubectl.run(leading)?;
    ensure!(name == "sql-0" || name == "sql-1", "{name:?} leads");
    Ok(name)
}

fn streaming(kubectl: &Kubectl) -> Result<String> {
    // initdb and the first backup take seconds of CPU, of which a pod gets little on a busy machine.
    eventually("the other one follows", WAIT_TIMEOUT * 2, || {
        let leader = leader(kubectl)?;
        let followers = "select count(*) from pg_stat_replication where state = $$streaming$$";
        ensure!(ask(kubectl, &leader, followers)? == "1");
        Ok(leader)
    })
}

pub fn works(kubectl: &Kubectl) -> Result<()> {
    let (python, others) = programs()?;
    let config = PATRONI
        .replace("$PYTHON", &python)
        .replace("$POSTGRESQL", &others)
        .replace("$PACKAGES", &python_clients("patroni")?.display().to_string());
    kubectl.run_with("apply -f -", &config)?;
    let leader = streaming(kubectl)?;
    ask(kubectl, &leader, "create table log (line text)")?;
    ask(kubectl, &leader, "insert into log values ($$cast off$$)").map(drop)
}

/// Checks that the loss of a Kubernetes master causes no PostgreSQL failover, and that the loss of the PostgreSQL leader causes a failover
/// with all data.
pub fn goes_on(kubectl: &Kubectl) -> Result<()> {
    let first = streaming(kubectl)?;
    ask(kubectl, &first, "insert into log values ($$at sea$$)")?;
    let timeline = "select timeline_id from pg_control_checkpoint()";
    ensure!(ask(kubectl, &first, timeline)? == "1", "it was handed over");
    kubectl.run(&format!("delete pod {first} --timeout=60s"))?;
    let second = eventually("the other one leads", WAIT_TIMEOUT, || {
        let leader = leader(kubectl)?;
        ensure!(leader != first);
        ask(kubectl, &leader, "insert into log values ($$ashore$$)")?;
        Ok(leader)
    })?;
    let lines = ask(kubectl, &second, "select string_agg(line, $$, $$) from log")?;
    ensure!(lines == "cast off, at sea, ashore", "{lines}");
    Ok(())
}
