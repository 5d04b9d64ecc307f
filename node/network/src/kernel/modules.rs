//! Probes for the kernel modules that the pod network needs, in a temporary network namespace.

use nix::sched::{CloneFlags, unshare};
use rtnetlink::{LinkBridge, LinkVeth, LinkVxlan};

use super::{netlink, nft};
use crate::error::NetworkError;

/// The names of nftables kernel modules, each with a sample ruleset that needs the module.
const RULES: [(&str, &str); 7] = [
    ("nf_tables", "table bridge t { chain c { type filter hook prerouting priority 0; }; }"),
    ("nft_ct", "table ip t { chain a { ct state invalid drop; }; }"),
    ("nft_fib_ipv4", "table ip t { chain e { fib daddr type local accept; }; }"),
    ("nft_reject_ipv4", "table ip t { chain f { reject; }; }"),
    ("nft_nat", "table ip t { chain b { dnat to 192.0.2.1; }; }"),
    ("nft_masq", "table ip t { chain c { type nat hook postrouting priority 0; masquerade; }; }"),
    ("nft_numgen", "table ip t { chain d { numgen random mod 2 == 0 accept; }; }"),
];

/// Returns the required kernel modules that are neither present in the kernel nor loaded automatically on demand.
pub fn missing_modules() -> std::io::Result<Vec<&'static str>> {
    in_new_namespace(try_all)?.map_err(std::io::Error::other)
}

/// Runs `work` in a network namespace that vanishes afterwards.
pub(crate) fn in_new_namespace<F: Future<Output: Send + 'static>>(
    work: impl FnOnce() -> F + Send + 'static,
) -> std::io::Result<F::Output> {
    let probe = std::thread::spawn(|| {
        unshare(CloneFlags::CLONE_NEWNET)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(runtime.block_on(work()))
    });
    probe.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

async fn try_all() -> Result<Vec<&'static str>, NetworkError> {
    let handle = netlink::connect()?;
    let mut missing = Vec::new();
    for (module, device) in [
        ("bridge", LinkBridge::new("t0").build()),
        ("veth", LinkVeth::new("t1", "t2").build()),
        ("vxlan", LinkVxlan::new("t3", 1).build()),
    ] {
        if handle.link().add(device).execute().await.is_err() {
            missing.push(module);
        }
    }
    for (module, rules) in RULES {
        if let Err(NetworkError::Nft { .. }) = nft::apply("trial", &format!("{rules}\n")).await {
            missing.push(module);
        }
    }
    Ok(missing)
}
