//! A build script that reports every missing build tool, with the command that installs it, before the slow parts of the build begin.

use std::env;
use std::process::Command;

/// For each required tool: its name, a shell command that succeeds if it is installed, and its packages on Debian and on Fedora.
const TOOLS: [[&str; 4]; 2] = [
    ["a C++20 compiler", "echo '#include <span>' | ${CXX:-c++} -std=c++20 -x c++ -E -", "g++", "gcc-c++"],
    ["protoc", r#""${PROTOC:-protoc}" --version"#, "protobuf-compiler", "protobuf-compiler"],
];

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system != "linux") {
        println!("cargo::error=Xebec runs on Linux only");
        return;
    }
    let lacks = |[_, test, ..]: &[&str; 4]| {
        let ran = Command::new("sh").args(["-c", test]).output();
        !ran.is_ok_and(|ran| ran.status.success())
    };
    let missing: Vec<_> = TOOLS.into_iter().filter(lacks).collect();
    if missing.is_empty() {
        return;
    }
    let column = |at: usize| missing.iter().map(|tool| tool[at]).collect::<Vec<_>>();
    println!("cargo::error=building Xebec needs {}", column(0).join(", "));
    println!("cargo::error=on Debian and Ubuntu: apt-get install {}", column(2).join(" "));
    println!("cargo::error=on Fedora: dnf install {}", column(3).join(" "));
}
