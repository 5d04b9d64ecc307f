//! Tests that every input file is read in the forms in which users save it, and checks the errors for invalid files.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{Certificates, Cluster, Process, binary, contains, eventually, free_port, run, xebec};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

type Form = fn(&str) -> Vec<u8>;
const FORMS: [Form; 3] = [
    |text| text.into(),
    |text| text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
    |text| text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
];

/// Saves `text` with a byte-order mark and Windows line endings, in the encoding `form`, and returns the file's path.
fn save(file: &Path, text: &str, form: Form) -> Result<String> {
    std::fs::write(file, form(&format!("\u{feff}{}", text.replace('\n', "\r\n"))))?;
    Ok(file.display().to_string())
}

fn save_again(file: &Path, form: Form) -> Result<String> {
    save(file, &std::fs::read_to_string(file)?, form)
}

#[test]
fn master_reads_input_files_with_a_byte_order_mark_and_crlf_in_every_encoding() -> Result<()> {
    for form in FORMS {
        let directory = tempfile::tempdir()?;
        let file = |name, text: &str| save(&directory.path().join(name), text, form);
        let policy =
            file("policy", "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules:\n- level: Request\n  verbs: [create]\n")?;
        let scheduler =
            file("scheduler", "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n")?;
        let config = file(
            "config",
            &format!("audit-policy-file: {policy}\nscheduler_config: {scheduler}\netcd-disable-snapshots: 'Yes'\n"),
        )?;
        let mut cluster = Cluster::control_plane_and(&[&format!("--config={config}")])?;
        cluster.kubectl()?.run("create secret generic s --from-literal=k=v")?;
        cluster.stop()?;
        let server = cluster.data_dir().join("server");
        contains(&std::fs::read_to_string(server.join("audit.log"))?, r#""level":"Request""#)?;
        for name in ["encryption.key", "token"] {
            save_again(&server.join(name), form)?;
        }
        cluster.spawn()?;
        cluster.wait_ready()?;
        contains(&cluster.kubectl()?.run("get secret s -o yaml")?, "k: dg==")?;
        save_again(&cluster.kubeconfig(), form)?;
        contains(&xebec(&cluster.kubeconfig(), &["status"])?, " off")?;
    }
    Ok(())
}

fn in_folder(folder: &Path, line: &str) -> Result<Command> {
    let mut command = Command::new(binary()?);
    command.current_dir(folder).args(line.split(' '));
    Ok(command)
}

#[test]
fn store_and_its_client_read_input_files_with_a_byte_order_mark_and_crlf_in_every_encoding() -> Result<()> {
    for form in FORMS {
        let directory = tempfile::tempdir()?;
        let folder = directory.path();
        Certificates::write(folder)?;
        for name in ["ca.crt", "server.crt", "server.key", "client.crt", "client.key"] {
            save_again(&folder.join(name), form)?;
        }
        let [client, peer] = [free_port()?, free_port()?].map(|port| format!("https://127.0.0.1:{port}"));
        let tls = "{cert-file: server.crt, key-file: server.key, trusted-ca-file: ca.crt, client-cert-auth: yes}";
        let config = format!(
            "name: 007\nlisten-client-urls: {client}\nlisten-peer-urls: {peer}\ninitial-advertise-peer-urls: {peer}\n\
             client-transport-security: {tls}\npeer-transport-security: {tls}\n"
        );
        save(&folder.join("etcd.yaml"), &config, form)?;
        let _store = Process::start(&mut in_folder(folder, "store --config-file etcd.yaml")?, &folder.join("log"))?;
        let line =
            format!("snapshot save saved --endpoints {client} --cacert ca.crt --cert client.crt --key client.key");
        eventually("a snapshot is saved", WAIT_TIMEOUT, || run(&mut in_folder(folder, &line)?, "")?.ok())?;
        ensure!(folder.join("007.etcd").is_dir());
    }
    Ok(())
}

#[test]
fn error_for_an_invalid_flag_does_not_blame_the_configuration_file() -> Result<()> {
    let directory = tempfile::tempdir()?;
    std::fs::write(directory.path().join("right.yaml"), "tls-san: [a.example]")?;
    let line = "server --config right.yaml --data-dir data --tls-san bücher.example";
    let error = run(&mut in_folder(directory.path(), line)?, "")?.stderr;
    contains(&error, "--tls-san")?;
    ensure!(!error.contains("was set by"), "{error}");
    Ok(())
}

#[test]
fn error_for_an_invalid_configuration_value_names_its_key() -> Result<()> {
    let directory = tempfile::tempdir()?;
    Certificates::write(directory.path())?;
    #[rustfmt::skip]
    let cases = [
        ("server", "tls-san: [bücher.example]", "--tls-san was set by wrong.yaml"),
        ("server", "node-name: büro", "--node-name was set by wrong.yaml"),
        ("server", "cluster-domain: my cluster", "--cluster-domain was set by wrong.yaml"),
        ("server", "https-port: 70000", "--https-port was set by wrong.yaml"),
        ("server", "disable-agent: perhaps", "--disable-agent was set by wrong.yaml"),
        ("server", "etcd-snapshot-schedule-cron: 0 0 30 2 *", "this schedule never fires"),
        ("store", "{cert-file: server.key, key-file: server.key}", "--cert-file: server.key contains no complete certificate"),
        ("store", "{cert-file: server.crt, key-file: server.crt}", "--key-file: server.crt contains no private key"),
        ("store", "{cert-file: server.crt, key-file: client.key}", "--key-file: client.key is not the key of --cert-file"),
        ("store", "{cert-file: server.crt, key-file: server.key, trusted-ca-file: none}", "--trusted-ca-file: cannot read none"),
    ];
    for (command, text, expect) in cases {
        std::fs::write(directory.path().join("wrong.yaml"), text)?;
        let line = format!("{command} --config wrong.yaml --data-dir data");
        contains(&run(&mut in_folder(directory.path(), &line)?, "")?.stderr, expect)?;
    }
    Ok(())
}
