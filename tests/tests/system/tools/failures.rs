//! Tests the error messages for failures that a new user is likely to meet. Each message must name the cause and then give advice, and must
//! contain no debug text.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tests::{Cluster, free_port, token};

use super::Workstation;

const NEW_TOKEN: &str = "xebec token create";

/// The `xebec` commands that must fail. Each row holds the command, the cause that its error must name, and the advice that it must give.
/// Words in capitals are placeholders for values that the test knows only at run time.
#[rustfmt::skip]
const FAILURES: [(&str, &str, &str); 29] = [
    ("check agent --server NOBODY --token TOKEN", "Connection refused", "correct the URL"),
    ("check agent --server http://127.0.0.1:6443 --token TOKEN", "not of the form https://HOST:6443", "correct the URL"),
    ("check agent --server MASTER --token FOREIGN", "token:", "name a master of the token's cluster"),
    ("check agent --server MASTER --token UNKNOWN", "token:", "xebec token create --role agent"),
    ("check agent --server MASTER", "so it needs --token", "xebec token create --role agent"),
    ("check agent --server MASTER --token a-password", "has no pre-shared token", "xebec token create --role agent"),
    ("check server --https-port 10250", "--https-port and --kubelet-port are both 10250", "another port"),
    ("check server --node-name LONG", "not a valid name for a Node", "at most 63"),
    ("check server --join MASTER --token TOKEN", "the token is for another role", "xebec token create --role server"),
    ("check server --node-name rpi_1", "not a valid name for a Node", "--node-name"),
    ("check server --private-registry twice.yaml", "line 2, column 1: this key is set twice", "correct the file"),
    ("check server --node-name rpi_1 --image-credential-provider-config twice.yaml", "credentials:", "correct the file"),
    ("check server --datastore-endpoint x", "the datastore is embedded", "xebec import"),
    ("check agent --server MASTER --token TOKEN --data-dir new --node-name taken", "belongs to another machine", "kubectl delete node taken"),
    ("check server --join MASTER --token JOINING --data-dir new --node-name taken", "belongs to another machine", "kubectl delete node taken"),
    ("check server --join MASTER --token JOINING --data-dir new --cluster-domain a.example", "has cluster.local, not a.example", "leave the flag out"),
    ("check witness --join MASTER --token WITNESSING --data-dir new --node-name FIRST", "the cluster would refuse this witness", "correct that"),
    ("check server --token JOINING --data-dir new", "--token needs --join", "add --join"),
    ("check server --data-dir twice.yaml/data", "--data-dir: cannot write", "name another path"),
    ("check server --write-kubeconfig etc", "cannot write etc: is a directory", "name another path"),
    ("check server --audit-log-path /dev/null/audit.log", "--audit-log-path: cannot write", "name another path"),
    ("check server --system-reserved memory=1Pi", "of memory, and the machine has", "reserve less"),
    ("check server --log-level a=b", "neither a level nor a filter", "correct the flags"),
    ("status", "no cluster", "--kubeconfig"),
    ("token list --kubeconfig tenant", "secrets is forbidden", "cannot list resource"),
    ("kubeconfig --kubeconfig tenant", "is forbidden", "give the cluster a --name"),
    ("kubeconfig --kubeconfig tenant --name a --user ann", "cannot issue a certificate", "cannot create resource"),
    ("kubeconfig --kubeconfig admin --user ann --role veiw", "\"veiw\" not found", "--role"),
    ("kubeconfig --kubeconfig admin --context edge", "has no context", "--context takes one of"),
];

#[test]
fn failing_commands_print_the_cause_and_how_to_fix_it() -> Result<()> {
    let (cluster, station) = (Cluster::control_plane()?, Workstation::new()?);
    let kubectl = cluster.kubectl()?;
    let mut config: Value = serde_json::from_str(&kubectl.run("config view --raw -o json")?)?;
    station.write("admin", config.to_string())?;
    kubectl.run("create serviceaccount tenant")?;
    config["users"][0]["user"] = json!({"token": kubectl.run("create token tenant")?.trim()});
    station.write("tenant", config.to_string())?;
    station.write("twice.yaml", "mirrors: {}\nmirrors: {}\n")?;

    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "taken", "annotations": {"xebec.io/node-key": "00"}}});
    station.write("node.json", node.to_string())?;
    let file = station.0.path().join("node.json");
    kubectl.run(&format!("create -f {}", file.display()))?;

    let joining = token(kubectl.kubeconfig(), &["create", "--role", "server"])?;
    let witnessing = token(kubectl.kubeconfig(), &["create", "--role", "witness"])?;
    let masters: Value = serde_json::from_str(&kubectl.run("get --raw /xebec/masters")?)?;
    let first = masters["members"][0]["name"].as_str().unwrap_or_default();
    let token = token(kubectl.kubeconfig(), &["create"])?;
    let (hash, secret) = token.trim().split_once("::").unwrap_or_default();
    let master = config["clusters"][0]["cluster"]["server"].as_str();
    let values = [
        ("NOBODY", format!("https://127.0.0.1:{}", free_port()?)),
        ("MASTER", master.unwrap_or_default().to_owned()),
        ("TOKEN", token.trim().to_owned()),
        ("JOINING", joining.trim().to_owned()),
        ("WITNESSING", witnessing.trim().to_owned()),
        ("FIRST", first.to_owned()),
        ("FOREIGN", format!("K10{:064}::{secret}", 0)),
        ("LONG", format!("{}.example", "a".repeat(60))),
        ("UNKNOWN", format!("{hash}::abcdef.0123456789abcdef")),
    ];
    for (command, cause, advice) in FAILURES {
        let line = values.iter().fold(command.to_owned(), |line, (name, value)| line.replace(name, value));
        let printed = station.says(&line, cause)?;
        let is_about_token = command.contains("FOREIGN") || advice.contains(NEW_TOKEN);
        ensure!(
            printed.contains(advice) && printed.contains(NEW_TOKEN) == is_about_token,
            "xebec {command}: {printed}"
        );
    }
    Ok(())
}
