//! Which crate may depend on which, and the layers of the API server and the node agent.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use crate::{File, files, identifiers, report, root};

const STORE: &[&str] = &["raft-store", "etcd-api", "openraft", "rocksdb"];
const KUBERNETES: &[&str] = &["k8s-openapi", "kube", "api-machinery"];
const IO: &[&str] = &["tokio", "hyper", "axum"];

/// The forbidden dependencies. Each row holds a directory of crates, the crates that they must not depend on (even indirectly through other
/// workspace crates), and the reason.
const FORBIDDEN: &[(&str, &[&str], &str)] = &[
    ("raft-store", KUBERNETES, "the store does not know Kubernetes"),
    ("control-plane", STORE, "the control plane knows the store by one trait"),
    ("control-plane", &["node", "node-network"], "the control plane knows nodes by HTTP"),
    ("control-plane/machinery", IO, "it is pure"),
    ("control-plane/cel", IO, "it is pure"),
    ("control-plane/structural", IO, "it is pure"),
    ("control-plane/validation", IO, "it is pure"),
    ("control-plane/client", &["hyper", "axum"], "its calls stay in the process"),
    ("control-plane/scheduler", &["api-server", "controllers"], "it is a client of the API"),
    ("control-plane/controllers", &["api-server", "scheduler"], "they are clients of the API"),
    ("operations", &["clap"], "the binary reads the command line"),
    ("lib/cluster-settings", IO, "it is pure"),
    ("lib/component-helpers", IO, "it is pure"),
    ("lib/corev1-helpers", IO, "it is pure"),
    ("lib/features", IO, "it is pure"),
    ("lib/network-policy", IO, "it is pure"),
    ("lib/self-fence", IO, "it is pure"),
    ("lib", &["api-machinery", "raft-store", "node-io"], "a library serves every part"),
    ("node", STORE, "the agent knows only HTTP and CRI"),
    ("node", &["api-machinery"], "the agent knows only HTTP and CRI"),
    ("operations/ui", &["api-server", "raft-store", "node-core"], "it is a client of the API"),
    ("tests", STORE, "tests know no internals"),
    ("tests", &["api-machinery", "node-core"], "tests know no internals"),
    ("tests/testbed/core", &["testbed", "tokio", "kube"], "the unit tests of every part wait for it"),
    ("chaos", STORE, "chaos knows no internals"),
    ("chaos", &["api-machinery", "node-core"], "chaos knows no internals"),
];

/// The forbidden direct dependencies. Each row holds the folder of a crate, the crates that its own `Cargo.toml` must not list, and the
/// reason.
const FORBIDDEN_DIRECTLY: &[(&str, &[&str], &str)] = &[
    ("raft-store", &["tonic", "hyper", "axum"], "etcd-api serves the store"),
    ("raft-store/etcd-api", &["openraft", "rocksdb"], "it uses the store's public API"),
];

const API_SERVER: &str = "control-plane/api-server/src/";

/// The crates of the node agent in dependency order, lowest layer first.
const NODE_LAYERS: [&str; 9] = [
    "node-io",
    "node-network",
    "node-core",
    "node-runtime",
    "node-volumes",
    "node-resources",
    "node-pods",
    "node-server",
    "node",
];

struct Crate {
    folder: String,
    /// The crate's dependencies, without those for tests and build scripts.
    dependencies: Vec<String>,
}

/// Returns the crates of this workspace, keyed by name.
fn crates() -> BTreeMap<String, Crate> {
    let crates = files(&["Cargo.toml"]).into_iter().map(|file| {
        let section = |name: &'static str| {
            let lines = file.text.lines().skip_while(move |line| *line != name);
            lines.skip(1).take_while(|line| !line.starts_with('['))
        };
        let name = section("[package]").find_map(|line| line.strip_prefix("name = "));
        let name = name.expect("a package has a name").trim_matches('"');
        let dependencies = section("[dependencies]").filter_map(|line| line.split(['.', ' ']).next());
        let folder = file.path.trim_end_matches("Cargo.toml").trim_end_matches('/');
        let found = Crate { folder: folder.to_owned(), dependencies: dependencies.map(str::to_owned).collect() };
        (name.to_owned(), found)
    });
    crates.collect()
}

fn transitive<'a>(of: &'a Crate, crates: &'a BTreeMap<String, Crate>) -> BTreeSet<&'a str> {
    let mut found = BTreeSet::new();
    for name in &of.dependencies {
        found.insert(name.as_str());
        if let Some(ours) = crates.get(name) {
            found.extend(transitive(ours, crates));
        }
    }
    found
}

#[test]
fn no_crate_has_a_forbidden_dependency() {
    let crates = crates();
    let mut findings = Vec::new();
    for (folder, ..) in FORBIDDEN.iter().chain(FORBIDDEN_DIRECTLY) {
        let exists = crates.values().any(|one| one.folder.starts_with(folder));
        assert!(exists, "no crate is in {folder}");
    }
    for (name, one) in &crates {
        let all = transitive(one, &crates);
        let below = FORBIDDEN.iter().filter(|rule| one.folder.starts_with(rule.0));
        for (_, names, why) in below {
            let found = names.iter().filter(|name| all.contains(*name));
            findings.extend(found.map(|found| format!("{name} depends on {found}: {why}")));
        }
        for (_, names, why) in FORBIDDEN_DIRECTLY.iter().filter(|rule| one.folder == rule.0) {
            let found = one.dependencies.iter().filter(|name| names.contains(&name.as_str()));
            findings.extend(found.map(|found| format!("{name} depends on {found}: {why}")));
        }
    }
    report(findings);
}

/// Returns the packages that cargo resolves for a selection such as `--workspace`, each with its features.
fn resolved_features(selection: &str) -> BTreeSet<String> {
    let mut tree = Command::new(std::env::var_os("CARGO").expect("cargo or nextest runs this"));
    tree.args(["tree", "--frozen", "--prefix=none", "--format={p} [{f}]", selection]);
    let output = tree.current_dir(root()).output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = String::from_utf8_lossy(&output.stdout);
    lines.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

/// Otherwise `make check` would compile dependencies that `make up` has compiled.
#[test]
fn workspace_hack_enables_the_features_of_the_whole_workspace() {
    let wanted = resolved_features("--workspace");
    let found = resolved_features("--package=workspace-hack");
    report(found.difference(&wanted).map(|package| format!("tests/workspace-hack: {package} lacks a feature")));
}

/// Checks that the API server's modules import only lower layers. The layers are the rows of the table in the header of `lib.rs`, lowest
/// first.
#[test]
fn the_api_server_imports_only_lower_layers() {
    let mut sources = files(&[".rs"]);
    sources.retain(|file| file.path.starts_with(API_SERVER));
    let lib = sources.iter().find(|file| file.path == format!("{API_SERVER}lib.rs"));
    let rows = lib.expect("the crate has a lib.rs").text.lines();
    let layers: Vec<_> = rows.filter_map(|line| line.strip_prefix("//! | `")?.split('`').next()).collect();
    let mut findings = Vec::new();
    for file in &sources {
        let path = &file.path[API_SERVER.len()..];
        let module = path.split(['/', '.']).next().unwrap_or_default();
        let Some(layer) = layers.iter().position(|name| *name == module) else {
            assert!(["lib", "testing"].contains(&module), "{module} is no layer");
            continue;
        };
        // So many lead to the crate's root.
        let to_root = "super::".repeat(path.split('/').count());
        for (number, line) in file.product_lines().filter(|(_, line)| !line.trim_start().starts_with("//")) {
            let paths = line.split("crate::").skip(1).chain(line.split(&to_root).skip(1));
            let imported = paths.map(|path| identifiers(path).next().filter(|_| !path.starts_with('{')));
            for name in imported.map(Option::unwrap_or_default) {
                if !layers[..=layer].contains(&name) {
                    findings.push(format!("{}:{number}: `{name}` is no layer below {module}", file.path));
                }
            }
        }
    }
    report(findings);
}

#[test]
fn node_crates_depend_only_on_lower_layers() {
    let (crates, mut findings) = (crates(), Vec::new());
    for (layer, name) in NODE_LAYERS.iter().enumerate() {
        let all = transitive(&crates[*name], &crates);
        let above = NODE_LAYERS[layer..].iter().filter(|other| all.contains(*other));
        findings.extend(above.map(|other| format!("{name} depends on the higher layer {other}")));
    }
    report(findings);
}

/// Returns the first segment of each `crate::` path in `file`, which names a top-level module or item of the file's own crate. A `super::`
/// path that reaches the crate's root counts too. `path` is the file's path below `src/`.
fn root_names(file: &File, path: &str) -> Vec<String> {
    let code: String = file.product_lines().filter_map(|(_, line)| line.split("//").next()).collect();
    let code = code.replace(&"super::".repeat(path.split('/').count()), "crate::");
    let paths = code.split("crate::").skip(1).flat_map(|path| {
        if path.starts_with('{') { path.split(';').next().unwrap_or(path).split(',').collect() } else { vec![path] }
    });
    paths.filter_map(|path| Some(identifiers(path).next()?.to_owned())).collect()
}

#[test]
fn modules_in_the_node_crates_have_no_import_cycles() {
    let mut imports = BTreeSet::new();
    for file in files(&[".rs"]).iter().filter(|file| file.path.starts_with("node/")) {
        if let Some((folder, path)) = file.path.split_once("src/") {
            let module = path.split(['/', '.']).next().unwrap_or_default();
            let others = root_names(file, path).into_iter().filter(|name| name != module);
            imports.extend(others.map(|name| [module, &name].map(|name| format!("{folder}src/{name}"))));
        }
    }
    assert!(imports.len() > 50, "the imports were not found");
    // An import is part of a cycle only if one leads to it and one follows it.
    loop {
        let all = imports.clone();
        imports.retain(|[from, to]| all.iter().any(|i| i[1] == *from) && all.iter().any(|i| i[0] == *to));
        if imports == all {
            break;
        }
    }
    report(imports.iter().map(|[from, to]| format!("{from} imports {to} in a cycle")));
}
