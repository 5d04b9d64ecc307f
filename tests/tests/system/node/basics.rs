//! End-to-end tests: real containers behind a Service, driven by the real kubectl. Needs root.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use tests::{Cluster, Kubectl, eventually, repository, websocket_messages};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The timeout for the example's pods to become Ready on a busy machine.
const ROLLOUT: Duration = Duration::from_secs(90);

fn example(kubectl: &Kubectl) -> Result<()> {
    let manifest = repository().join("packaging/examples/hello.yaml");
    kubectl.run(&format!("apply -f {}", manifest.display()))?;
    kubectl.run("rollout status deployment/hello --timeout=90s")?;
    kubectl.run("rollout status daemonset/hello-daemon --timeout=60s")?;
    kubectl.run("wait --for=condition=complete job/hello-once --timeout=60s")?;
    eventually("the replication controller's pod is ready", ROLLOUT, || {
        let ready = kubectl.run("get rc hello-rc -o jsonpath={.status.readyReplicas}")?;
        ensure!(ready == "1", "{ready}");
        Ok(())
    })?;
    // The node's rules follow a pod's readiness a moment later.
    let service = service_address(kubectl)?;
    let mut answered_by = BTreeSet::new();
    eventually("all three endpoints answer", ROLLOUT, || {
        for _ in 0..20 {
            let response = http_get(service)?;
            let (_, name) = response.rsplit_once(" from ").context("greeting")?;
            answered_by.insert(name.trim().to_owned());
        }
        ensure!(answered_by.len() == 3, "{answered_by:?}");
        Ok(())
    })
}

/// One HTTP request on a connection of its own.
fn http_get(address: SocketAddr) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(3))?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    stream.write_all(b"GET / HTTP/1.0\r\nHost: hello\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    ensure!(response.starts_with("HTTP/1.") && response.contains(" 200 "), "{response}");
    Ok(response)
}

fn service_address(kubectl: &Kubectl) -> Result<SocketAddr> {
    let ip = kubectl.run("get service hello -o jsonpath={.spec.clusterIP}")?;
    Ok(SocketAddr::new(ip.parse().with_context(|| format!("clusterIP {ip:?}"))?, 80))
}

#[test]
fn example_application_runs_and_its_service_responds() -> Result<()> {
    let cluster = Cluster::with_node()?;
    let kubectl = cluster.kubectl()?;
    let nodes = kubectl.run("get nodes")?;
    ensure!(nodes.contains("node-1   Ready"), "{nodes}");
    example(&kubectl)?;
    let ip = kubectl.run("get node node-1 -o jsonpath={.status.addresses[0].address}")?;
    http_get(SocketAddr::new(ip.parse()?, 30080)).context("NodePort")?;
    let pod = kubectl.run("get pods -l app=hello-rc -o jsonpath={.items[0].metadata.name}")?;
    let by_name = kubectl.run(&format!("exec {pod} -- wget -q -O - http://hello.default.svc.cluster.local"))?;
    ensure!(by_name.contains("Hello from Xebec"), "{by_name}");
    look_inside(&kubectl, &pod)?;
    slow_readers_get_everything(&kubectl, &pod)?;
    let once = "get pods -l job-name=hello-once -o jsonpath={.items[0].metadata.name}";
    let older = older_clients(&cluster, &pod, kubectl.run(once)?);
    let runtime = tokio::runtime::Runtime::new()?;
    runtime.block_on(older)?;
    let web = kubectl.run("get pods -l app=hello -o jsonpath={.items[0].metadata.name}")?;
    runtime.block_on(forwarded_port(&cluster, &web))?;
    let everything = kubectl.run("get all -A")?;
    for part in ["pod/hello-", "service/hello", "deployment.apps/hello", "job.batch/hello-once", "daemonset.apps/"] {
        ensure!(everything.contains(part), "{part} in\n{everything}");
    }
    Ok(())
}

fn look_inside(kubectl: &Kubectl, pod: &str) -> Result<()> {
    let job_log = kubectl.run("logs job/hello-once")?;
    ensure!(job_log.contains("counted to 10"), "{job_log}");
    let secret = kubectl.run("exec deploy/hello -- cat /etc/secret/password")?;
    ensure!(secret == "three-masts", "{secret}");
    let variable = kubectl.run("exec deploy/hello -- sh -c 'echo $PASSWORD'")?;
    ensure!(variable.trim() == "three-masts", "{variable}");
    let token = kubectl.run(&format!("exec {pod} -- ls /var/run/secrets/kubernetes.io/serviceaccount"))?;
    ensure!(token.contains("token") && token.contains("ca.crt") && token.contains("namespace"), "{token}");
    let echoed = kubectl.run_with(&format!("exec -i {pod} -- cat"), "through standard input")?;
    ensure!(echoed == "through standard input", "{echoed}");
    // More than the buffers on the way hold: the command answers before it has read all.
    let much = "much".repeat(4 << 20);
    let echoed = kubectl.run_with(&format!("exec -i {pod} -- cat"), &much)?;
    ensure!(echoed == much, "{} bytes came back", echoed.len());
    let failed = kubectl.fail(&format!("exec {pod} -- sh -c 'exit 3'"), "")?;
    ensure!(failed.contains("exit code 3"), "{failed}");
    let described = kubectl.run(&format!("describe pod {pod}"))?;
    for part in ["Scheduled", "Started", "QoS Class:"] {
        ensure!(described.contains(part), "{part} in\n{described}");
    }
    Ok(())
}

/// Checks that a slow reader gets all of a command's output. The command ends while its output is still in transit, and kubectl sends a
/// ping after that.
fn slow_readers_get_everything(kubectl: &Kubectl, pod: &str) -> Result<()> {
    let start = |(websockets, bytes): (&str, usize)| {
        let mut command = kubectl.command(&format!("exec {pod} -- head -c {bytes} /dev/zero"));
        command.env("KUBECTL_REMOTE_COMMAND_WEBSOCKETS", websockets);
        let running = command.stdout(Stdio::piped()).spawn()?;
        anyhow::Ok((running, bytes))
    };
    let readers = [("true", 1 << 20), ("true", 5 << 20), ("false", 1 << 19)].map(start);
    // kubectl pings every five seconds.
    std::thread::park_timeout(Duration::from_secs(11));
    for reader in readers {
        let (running, bytes) = reader?;
        let ended = running.wait_with_output()?;
        let (status, read) = (ended.status, ended.stdout.len());
        ensure!(status.success() && read == bytes, "{read} of {bytes} bytes, {status}");
    }
    Ok(())
}

/// Checks `exec` and logs in every WebSocket protocol that is older than kubectl's.
async fn older_clients(cluster: &Cluster, running: &str, ended: String) -> Result<()> {
    let client = cluster.client().await?;
    let pods = "/api/v1/namespaces/default/pods";
    let script = "echo%20out;echo%20err%20%3E%262;exit%203";
    let exec = format!("{pods}/{running}/exec?command=sh&command=-c&command={script}&stdout=1&stderr=1");
    for protocol in [
        None,
        Some("channel.k8s.io"),
        Some("base64.channel.k8s.io"),
        Some("v4.base64.channel.k8s.io"),
        Some("v4.channel.k8s.io"),
    ] {
        let is_base64 = protocol.is_some_and(|name| name.contains("base64"));
        let mut channels = [const { Vec::new() }; 4];
        for message in websocket_messages(&client, &exec, protocol).await? {
            let (channel, payload) = message.split_first().context("a channel")?;
            let (channel, payload) =
                if is_base64 { (channel - b'0', STANDARD.decode(payload)?) } else { (*channel, payload.to_vec()) };
            channels[usize::from(channel)].extend(payload);
        }
        let [_, out, err, end] = channels.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        ensure!((&*out, &*err) == ("out\n", "err\n"), "{protocol:?}: {out}{err}");
        ensure!(end.contains("exit code 3"), "{protocol:?}: {end}");
        let is_status = protocol.is_some_and(|name| name.starts_with("v4"));
        ensure!(end.starts_with('{') == is_status, "{protocol:?}: {end}");
    }
    let log = format!("{pods}/{ended}/log");
    let request = http::Request::get(&log).body(Vec::new())?;
    let expected = client.request_text(request).await?;
    ensure!(expected.contains("counted to 10"), "{expected}");
    for protocol in [None, Some("binary.k8s.io"), Some("base64.binary.k8s.io")] {
        let mut text = Vec::new();
        for message in websocket_messages(&client, &log, protocol).await? {
            match protocol {
                Some("base64.binary.k8s.io") => text.extend(STANDARD.decode(message)?),
                _ => text.extend(message),
            }
        }
        ensure!(String::from_utf8(text)? == expected, "{protocol:?}");
    }
    Ok(())
}

/// Checks port forwarding to a pod over the channels of a WebSocket, as client libraries do it.
async fn forwarded_port(cluster: &Cluster, pod: &str) -> Result<()> {
    let pods = Api::<Pod>::default_namespaced(cluster.client().await?);
    let mut forwarder = pods.portforward(pod, &[8080]).await?;
    let mut stream = forwarder.take_stream(8080).context("a stream")?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    ensure!(response.contains("Hello from Xebec"), "{response}");
    Ok(())
}

/// No request fails during a rolling update and its rollback under constant load. Services use iptables in this test, and nftables in all
/// others.
#[test]
fn a_rolling_update_loses_no_request() -> Result<()> {
    let cluster = Cluster::with_node_and(&["--proxy-mode=iptables"])?;
    let kubectl = cluster.kubectl()?;
    example(&kubectl)?;
    let service = service_address(&kubectl)?;
    let stop = Arc::new(AtomicBool::new(false));
    let requests = std::thread::spawn({
        let stop = stop.clone();
        move || -> Result<usize> {
            let mut count = 0;
            while !stop.load(Ordering::Relaxed) {
                http_get(service).with_context(|| format!("request {count}"))?;
                count += 1;
            }
            Ok(count)
        }
    });
    kubectl.run("set image deployment/hello web=xebec-example:2")?;
    kubectl.run("rollout status deployment/hello --timeout=120s")?;
    kubectl.run("rollout undo deployment/hello")?;
    kubectl.run("rollout status deployment/hello --timeout=120s")?;
    stop.store(true, Ordering::Relaxed);
    let count = requests.join().expect("the requesting thread does not panic")?;
    ensure!(count > 50, "only {count} requests were made");
    Ok(())
}

/// After `kill -9` of everything but the containers, the containers keep running and no state is lost.
#[test]
fn containers_keep_running_when_the_server_is_killed() -> Result<()> {
    let mut cluster = Cluster::with_node()?;
    let kubectl = cluster.kubectl()?;
    example(&kubectl)?;
    let restarts = "get pods -o jsonpath={range.items[*]}{.metadata.uid}{.status.containerStatuses[0].containerID}\
                    {.status.containerStatuses[0].restartCount}{\"\\n\"}{end}";
    let before = kubectl.run(restarts)?;
    let service = service_address(&kubectl)?;
    cluster.kill()?;
    http_get(service).context("the Service answers without a server")?;
    cluster.spawn()?;
    cluster.wait_ready()?;
    kubectl.run("wait --for=condition=Ready pod -l app=hello --timeout=60s")?;
    let after = kubectl.run(restarts)?;
    ensure!(before == after, "before:\n{before}\nafter:\n{after}");
    http_get(service)?;
    kubectl.run("scale deployment hello --replicas=1")?;
    eventually("scaled down", ROLLOUT, || {
        let pods = kubectl.run("get pods -l app=hello --no-headers")?;
        ensure!(pods.lines().count() == 1, "{pods}");
        Ok(())
    })
}

/// A drain respects PodDisruptionBudgets, and an uncordon lets pods come back.
#[test]
fn drain_respects_disruption_budgets_and_uncordon_lets_pods_return() -> Result<()> {
    let cluster = Cluster::with_node()?;
    let kubectl = cluster.kubectl()?;
    example(&kubectl)?;
    kubectl.run("create poddisruptionbudget hello --selector=app=hello --min-available=3")?;
    eventually("the budget is counted", ROLLOUT, || {
        let healthy = kubectl.run("get pdb hello -o jsonpath={.status.currentHealthy}")?;
        ensure!(healthy == "3", "{healthy}");
        Ok(())
    })?;
    let refused = kubectl.fail("drain node-1 --ignore-daemonsets --force --timeout=10s", "")?;
    ensure!(refused.contains("Cannot evict pod as it would violate the pod's disruption budget"), "{refused}");
    kubectl.run("delete pdb hello")?;
    kubectl.run("drain node-1 --ignore-daemonsets --force --timeout=90s")?;
    let nodes = kubectl.run("get nodes")?;
    ensure!(nodes.contains("Ready,SchedulingDisabled"), "{nodes}");
    kubectl.run("uncordon node-1")?;
    kubectl.run("rollout status deployment/hello --timeout=90s")?;
    Ok(())
}
