//! Makes the linker merge identical functions if it supports that: lld and mold do, GNU ld does not. With glibc, it also redirects calls of
//! `getaddrinfo` to `src/nss/glibc.rs`.

use std::env;
use std::process::Command;

const FOLD: &str = "-Wl,--icf=all";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if env::var("CARGO_CFG_TARGET_ENV").is_ok_and(|libc| libc == "gnu") {
        println!("cargo::rustc-link-arg=-Wl,--wrap=getaddrinfo");
    }
    if links_with(FOLD) == Some(true) {
        println!("cargo::rustc-link-arg-bins={FOLD}");
    }
}

/// Returns whether this build's linker can link an empty program with the given argument.
fn links_with(argument: &str) -> Option<bool> {
    let variable = |name| env::var(name).ok();
    let folder = variable("OUT_DIR")?;
    let source = format!("{folder}/empty.rs");
    std::fs::write(&source, "fn main() {}").ok()?;
    let linked = Command::new(variable("RUSTC")?)
        .args([&source, "--out-dir", &folder, "--target", &variable("TARGET")?])
        .args(variable("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")))
        .args(variable("CARGO_ENCODED_RUSTFLAGS")?.split_terminator('\x1f'))
        .arg(format!("-Clink-arg={argument}"))
        .output();
    Some(linked.ok()?.status.success())
}
