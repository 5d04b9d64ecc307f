//! Tests of `registries.yaml`, both as k3s' documentation writes it and with mistakes.

use std::os::unix::fs::PermissionsExt;

use expect_test::expect;

use super::*;

fn parse(text: &str) -> Registries {
    Registries::parse(text.into(), &Rewriter::default()).expect("a valid file")
}

#[test]
fn registry_mirrors_keep_their_order_and_get_the_settings_configured_for_their_host() {
    let registries = parse(
        r#"
mirrors:
  docker.io:
    endpoint: ["z.example:5000", "localhost:5000/", "http://a.example/v2/hub", "https://z.example:5000/v2"]
  quay.io:
    endpoint: [harbor.example]
    rewrite: {"^(.*)": "quay/$1"}
  "*":
    endpoint: ["https://docker.io"]
  registry.k8s.io:
configs:
  z.example:5000:
    auth: {username: me, password: 012345}
    tls: {insecure_skip_verify: true}
  docker.io:
    auth: {identity_token: token}
"#,
    );
    assert!(registries.problems.is_empty(), "{:?}", registries.problems);
    let files = registries.hosts.iter();
    let files = files.map(|(host, text)| format!("# {host}\n{}\n", text.trim()));
    expect![[r#"
        # _default
        [host]

        [host."https://registry-1.docker.io/v2"]
        capabilities = ["pull", "resolve"]
        override_path = true
        # docker.io
        [host]

        [host."https://z.example:5000/v2"]
        capabilities = ["pull", "resolve"]
        override_path = true
        skip_verify = true

        [host."http://localhost:5000/v2"]
        capabilities = ["pull", "resolve"]
        override_path = true

        [host."http://a.example/v2/hub"]
        capabilities = ["pull", "resolve"]
        override_path = true
        # quay.io
        [host]

        [host."https://harbor.example/v2/quay"]
        capabilities = ["pull", "resolve"]
        override_path = true
        # z.example:5000
        skip_verify = true

        [host]
    "#]]
    .assert_eq(&files.collect::<String>());
    let credentials = toml::toml! {
        "z.example:5000" = { auth = { username = "me", password = "012345" } }
        "registry-1.docker.io" = { auth = { identitytoken = "token" } }
    };
    assert_eq!(registries.credentials, credentials);
}

#[test]
fn errors_in_registries_yaml_are_reported_without_passwords() {
    for (text, expected) in [
        ("configs: {a: {auth: secret}}", "line 1"),
        ("configs:\n  a: {auth: {password: \"secret}}", "line 2"),
        ("configs: {a: {auth: {password:secret}}}", "configs.a.auth.…"),
        ("auths: {a: {password: secret}}", "configs.HOST.auth"),
        ("configs: {a: {auth: {pasword: secret}}}", "pasword"),
        ("mirrors: {a: {endpoints: []}}", "endpoints"),
        ("mirrors: {../a: {endpoint: [b]}}", "a key of mirrors"),
        ("configs: {'https://a': {}}", "a key of configs"),
        ("mirrors: {a: {endpoint: [me:secret@b]}}", "a.endpoint[0]"),
        ("mirrors: {a: {endpoint: [b, 'ftp://c']}}", "a.endpoint[1]"),
        ("mirrors: {a: {endpoint: [b], rewrite: {'^x/(': y}}}", "a.rewrite"),
        ("configs: {'*': {auth: {auth: secret}}}", "name each host"),
        ("configs: {a: {tls: {key_file: /k}}}", "needs cert_file"),
        ("configs: {a: {tls: {ca_file: ca.crt}}}", "ca.crt is not"),
    ] {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        let found = check_registries(Some(file.path()));
        let said = [found.errors, found.warnings].concat().concat();
        assert!(said.contains(expected), "{text}: {said}");
        assert!(!said.contains("secret"), "{said}");
    }
    assert!(parse("# nothing yet\n").hosts.is_empty());
}

#[test]
fn unknown_keys_in_registries_yaml_do_not_disable_the_other_settings() {
    let known = "mirrors: {docker.io: {endpoint: [m.example]}}\nconfigs: {m.example: {auth: {password: 007}}}\n";
    let expected = parse(known);
    for (text, warnings) in [
        (format!("{known}auths: {{}}"), 0),
        (format!("{known}auths:"), 0),
        (format!("{known}future: [{{a: 1}}]"), 1),
        (known.replace("]}", "], insecure: true}").replace("007}", "007, email: a}, note: 1"), 3),
    ] {
        let found = parse(&text);
        assert_eq!((&found.hosts, &found.credentials), (&expected.hosts, &expected.credentials));
        assert_eq!((found.problems.len(), found.warnings.len()), (0, warnings), "{text}");
    }
}

#[test]
fn last_valid_registries_yaml_stays_in_effect_while_the_file_is_invalid() {
    let directory = tempfile::tempdir().expect("a directory");
    let paths = Paths::new(directory.path()).expect("a short path");
    let file = directory.path().join("registries.yaml");
    let load = |text: &str| {
        std::fs::write(&file, text).expect("written");
        let registries = Registries::load(Some(&file), &paths, &Rewriter::default());
        registries.write(&paths).expect("written");
        let folders = std::fs::read_dir(hosts_dir(&paths)).expect("the folder");
        let names = folders.flatten().flat_map(|e| e.file_name().into_string());
        (names.collect::<String>(), registries.problems.len())
    };
    assert_eq!(load("mirrors: {a: {endpoint: [m]}}"), ("a".into(), 0));
    assert_eq!(load("mirrors: {b: {endpoint: [m"), ("a".into(), 1));
    assert_eq!(load("mirrors: {b: {endpoint: [m]}}"), ("b".into(), 0));
    let copy = std::fs::metadata(last_valid(&paths)).expect("a copy");
    assert_eq!(copy.permissions().mode() & 0o077, 0);
    assert_eq!(load(""), (String::new(), 0));
}
