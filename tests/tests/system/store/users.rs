//! Tests users and roles as an operator uses them: with etcdctl, on three members, through restarts, snapshots and upgrades.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tests::{
    Certificates, Curl, Etcdctl, Process, Program, StoreCluster, StoreProcess, binary, contains, eventually, run,
};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const CHEAP: &str = "--bcrypt-cost=4";
/// etcdctl's timeout flags for a busy machine.
const TIMEOUTS: &str = "--command-timeout=30s --dial-timeout=30s";

/// Runs etcdctl repeatedly until its output or its error contains one of the texts in `expect`, which are separated by `|`.
fn says(ctl: &Etcdctl, arguments: &str, expect: &str) -> Result<()> {
    eventually(arguments, WAIT_TIMEOUT, || {
        let output = ctl.run(&format!("{TIMEOUTS} {arguments}"), "")?;
        let printed = output.stdout + &output.stderr;
        ensure!(expect.split('|').any(|text| printed.contains(text)), "{printed}");
        Ok(())
    })
}

/// Enables authentication, with a user `client` who may use the keys below `/app/`.
fn enable(ctl: &Etcdctl) -> Result<()> {
    for arguments in ["user add root:r", "user add client:c", "role add app"] {
        says(ctl, arguments, "created|exists")?;
    }
    says(ctl, "user grant-role root root", "is granted")?;
    says(ctl, "user grant-role client app", "is granted")?;
    says(ctl, "role grant-permission app --prefix readwrite /app/", "updated")?;
    says(ctl, "auth enable", "Enabled|user name")
}

fn is_enforced(ctl: &Etcdctl) -> Result<()> {
    says(ctl, "--user=client:c put /app/a 1", "OK")?;
    says(ctl, "--user=client:c get /other", "permission denied")?;
    says(ctl, "--user=client:wrong get /app/a", "authentication failed")?;
    says(ctl, "get /app/a", "user name is empty")
}

fn gateway(port: u16, token: &str, path: &str, request: &Value) -> Result<Value> {
    let curl = Curl::new(format!("http://127.0.0.1:{port}/v3/{path}")).header("Authorization", token);
    Ok(serde_json::from_str(&curl.post(request).body()?)?)
}

/// Checks that a token issued by the store at port `from` grants access to a key at port `to`.
fn token_is_shared(from: u16, to: u16) -> Result<()> {
    let issued = eventually("a token is issued", WAIT_TIMEOUT, || {
        let response = gateway(from, "", "auth/authenticate", &json!({"name": "root", "password": "r"}))?;
        Ok(serde_json::from_value::<String>(response["token"].clone())?)
    })?;
    eventually("the token is accepted", WAIT_TIMEOUT, || {
        contains(&gateway(to, &issued, "kv/put", &json!({"key": "YQ=="}))?.to_string(), "cluster_id")
    })
}

/// Saves a snapshot as the etcd user `root`, restores a store from it, and checks that the restored store still enforces authentication.
fn restores(ctl: &Etcdctl, folder: &Path) -> Result<()> {
    let (file, data) = (folder.join("saved"), folder.join("restored"));
    says(ctl, &format!("--user=root:r snapshot save {}", file.display()), "Snapshot saved")?;
    let data_dir = format!("--data-dir={}", data.display());
    let mut restore = Command::new(binary()?);
    run(restore.args(["snapshot", "restore", &data_dir]).arg(file), "")?.ok()?;
    let store = StoreProcess::start(Program::Xebec, &[&data_dir])?;
    is_enforced(&Etcdctl::all(&store)?[0])
}

#[test]
fn etcd_users_are_replicated_and_survive_restarts_and_a_snapshot_restore() -> Result<()> {
    let mut cluster = StoreCluster::bootstrap(&[CHEAP])?;
    let ctl = cluster.ctls(&[0])?.swap_remove(1);
    cluster.kill(2)?;
    says(&ctl, "role add first", "created|exists")?;
    enable(&ctl)?;
    token_is_shared(cluster.port(0), cluster.port(1))?;
    cluster.kill(0)?;
    cluster.start(2)?;
    cluster.start(0)?;
    for (at, version) in [(0, 0), (2, 1)] {
        is_enforced(&cluster.ctls(&[at])?[version])?;
    }
    says(&ctl, "--user=client:c lease grant 2", "granted")?;
    says(&ctl, "--user=root:r lease list", "found 0 leases")?;
    restores(&ctl, cluster.directory())
}

#[test]
fn snapshot_save_logs_in_and_restore_takes_the_flags_of_etcdutl() -> Result<()> {
    let store = StoreProcess::start(Program::Xebec, &[CHEAP])?;
    enable(&Etcdctl::all(&store)?[1])?;
    let snapshot = |words: &str, password: &str| {
        let mut command = Command::new(binary()?);
        command.arg("snapshot").args(words.split(' ')).current_dir(store.directory());
        run(command.env("ETCDCTL_PASSWORD", password), "")
    };
    let save = format!("save file --endpoints=127.0.0.1:{}", store.port());
    for (user, password, expect) in [
        ("root", "", "needs a password"),
        ("root", "wrong", "authentication failed"),
        ("client:c", "", "permission denied"),
        ("root:r", "", "Snapshot saved"),
        ("root", "r", "Snapshot saved"),
    ] {
        contains(&snapshot(&format!("{save} --user={user}"), password)?.stderr, expect)?;
    }
    let open = StoreProcess::start(Program::Xebec, &[CHEAP])?;
    for port in [store.port(), open.port()] {
        let mut command = Command::new(binary()?);
        command.args(["snapshot", "save", "file", &format!("--endpoints=127.0.0.1:{port}")]);
        run(command.current_dir(store.directory()).env("ETCDCTL_USER", "root:r"), "")?.ok()?;
    }
    let restored = snapshot("restore file --wal-dir=wal", "")?;
    contains(&restored.stderr, "--wal-dir has no effect")?;
    restored.ok().map(drop)
}

/// Follows the manual's recipes for the CORRUPT alarm and for a lost quorum, and checks what a load balancer sees meanwhile.
#[test]
fn recovery_works_with_users() -> Result<()> {
    let mut cluster = StoreCluster::bootstrap(&[CHEAP])?;
    let (ctl, id, port) = (cluster.ctls(&[0])?.swap_remove(1), cluster.id(2)?, cluster.port(0));
    let is_checked_as = |code: u16| {
        eventually("the health check", WAIT_TIMEOUT, || {
            for path in ["", "health", "readyz"] {
                let found = Curl::new(format!("http://127.0.0.1:{port}/{path}")).args(["-X", "OPTIONS"]).code()?;
                ensure!(found == code, "/{path}: {found}");
            }
            Ok(())
        })
    };
    enable(&ctl)?;
    let login = gateway(port, "", "auth/authenticate", &json!({"name": "root", "password": "r"}))?;
    let alarm = json!({"action": "ACTIVATE", "alarm": "CORRUPT", "memberID": u64::from_str_radix(&id, 16)?});
    gateway(port, login["token"].as_str().unwrap_or_default(), "maintenance/alarm", &alarm)?;
    says(&ctl, "--user=root:r alarm list", "alarm:CORRUPT")?;
    is_checked_as(503)?;
    says(&ctl, "--user=root:r endpoint hashkv --cluster", &format!("{}, ", cluster.members[2].client))?;
    cluster.kill(2)?;
    says(&ctl, &format!("--user=root:r member remove {id}"), "removed|not found")?;
    ctl.ok(&format!("{TIMEOUTS} --user=root:r alarm disarm"))?;
    is_checked_as(200)?;

    cluster.kill(1)?;
    is_checked_as(503)?;
    contains(&ctl.ok("endpoint status --write-out=json")?, "raftAppliedIndex")?;
    ctl.fail("get /app/a --consistency=s", "user name is empty")?;
    cluster.kill(0)?;
    cluster.members[0].flags.push("--force-new-cluster".to_owned());
    cluster.start(0)?;
    is_enforced(&ctl)
}

/// Follows the manual's way back to etcd.
#[test]
fn keys_are_mirrored_into_etcd() -> Result<()> {
    let (ours, theirs) = (StoreProcess::start(Program::Xebec, &[CHEAP])?, StoreProcess::start(Program::Etcd35, &[])?);
    let (from, to) = (Etcdctl::all(&ours)?.swap_remove(1), Etcdctl::all(&theirs)?.swap_remove(1));
    enable(&from)?;
    is_enforced(&from)?;
    says(&to, "endpoint health", "is healthy")?;
    let mut mirror = from.command(&format!("--user=root:r make-mirror http://127.0.0.1:{}", theirs.port()));
    let _mirror = Process::start(&mut mirror, &ours.directory().join("mirror.log"))?;
    says(&to, "get /app/a", "/app/a\n1\n")
}

#[test]
fn users_of_etcd_are_restored_from_its_snapshot() -> Result<()> {
    for (program, version) in [(Program::Etcd34, 0), (Program::Etcd35, 1)] {
        let store = StoreProcess::start(program, &[CHEAP])?;
        let ctl = Etcdctl::all(&store)?.swap_remove(version);
        enable(&ctl)?;
        restores(&ctl, store.directory())?;
    }
    Ok(())
}

#[test]
fn jwts_of_etcd_and_xebec_are_interchangeable() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let key = folder.path().join("key");
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256)?;
    std::fs::write(&key, pair.serialize_pem())?;
    let jwt = format!("--auth-token=jwt,sign-method=RS512,priv-key={},ttl=1h", key.display());
    let ours = StoreProcess::start(Program::Xebec, &[CHEAP, &jwt])?;
    let theirs = StoreProcess::start(Program::Etcd35, &[CHEAP, &jwt])?;
    for store in [&ours, &theirs] {
        enable(&Etcdctl::all(store)?[1])?;
    }
    is_enforced(&Etcdctl::all(&ours)?[1])?;
    token_is_shared(ours.port(), theirs.port())?;
    token_is_shared(theirs.port(), ours.port())?;
    let issued = gateway(ours.port(), "", "auth/authenticate", &json!({"name": "root", "password": "r"}))?;
    let token = issued["token"].as_str().unwrap_or_default();
    for store in [&ours, &theirs] {
        gateway(store.port(), token, "auth/role/add", &json!({"name": "later"}))?;
        let response = gateway(store.port(), token, "kv/range", &json!({"key": "YQ=="}))?;
        contains(&response.to_string(), " is old")?;
    }
    Ok(())
}

#[test]
fn client_certificate_identifies_its_user() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let files = Certificates::write(folder.path())?;
    let tls = [("cert", "server.crt"), ("key", "server.key"), ("trusted-ca", "ca.crt")];
    let [cert, key, ca] = tls.map(|(flag, file)| format!("--{flag}-file={}", files.path(file)));
    for program in [Program::Xebec, Program::Etcd35] {
        let store = StoreProcess::start(program, &[CHEAP, &cert, &key, &ca, "--client-cert-auth"])?;
        let ctl = Etcdctl::at_each(&format!("https://127.0.0.1:{}", store.port()))?.swap_remove(1);
        for (arguments, expect) in [
            ("user add root:r", "created|exists"),
            ("auth enable", "Enabled"),
            ("put a 1", "permission denied"),
            ("user list", "user name not found"),
            ("--user=root:r user add client --no-password", "created"),
            ("user list", "permission denied"),
            ("--user=root:r user grant-role client root", "is granted"),
            ("put a 1", "OK"),
            ("user list", "client\nroot"),
        ] {
            says(&ctl, &format!("{} {arguments}", files.own()), expect)?;
        }
    }
    Ok(())
}
