//! Parses etcd's `--feature-gates` for `xebec store`. Only `InitialCorruptCheck` has an effect, and the other gates are only recognized by
//! name.

use std::str::FromStr;

/// The names of the feature gates of etcd 3.6 and 3.7.
const GATES: &[&str] = &[
    ALL_ALPHA,
    "AllBeta",
    "CompactHashCheck",
    "FastLeaseKeepAlive",
    INITIAL_CORRUPT_CHECK,
    "LeaseCheckpoint",
    "LeaseCheckpointPersist",
    "PriorityRequest",
    "SetMemberLocalAddr",
    "StopGRPCServiceOnDefrag",
    "TxnModeWriteWithSharedBuffer",
];

const INITIAL_CORRUPT_CHECK: &str = "InitialCorruptCheck";
/// The name of etcd's special feature gate that turns all alpha gates on or off, except those that are set explicitly.
const ALL_ALPHA: &str = "AllAlpha";

/// An etcd feature gate, and whether it is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeatureGate {
    name: &'static str,
    on: bool,
}

impl FromStr for FeatureGate {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let (name, on) = text.split_once('=').ok_or_else(|| anyhow::anyhow!("missing bool value for {text}"))?;
        let known = GATES.iter().find(|known| **known == name.trim());
        Ok(Self {
            name: known.ok_or_else(|| anyhow::anyhow!("unrecognized feature gate: {name}"))?,
            on: crate::boolean(on.trim())?,
        })
    }
}

/// Returns whether the gates enable the initial corruption check, in which a member compares its data with the other members' before it
/// serves.
pub fn initial_corrupt_check(gates: &[FeatureGate]) -> bool {
    let named = |name| {
        let mut named = gates.iter().rev().filter(move |gate| gate.name == name);
        named.next().map(|gate| gate.on)
    };
    named(INITIAL_CORRUPT_CHECK).or_else(|| named(ALL_ALPHA)).unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcd_feature_gates_flag_is_parsed_as_etcd_parses_it() {
        let check = |text: &str, expect: Result<bool, &str>| {
            let gates: anyhow::Result<Vec<FeatureGate>> = text.split(',').map(FeatureGate::from_str).collect();
            let found = gates.map(|gates| initial_corrupt_check(&gates)).map_err(|error| error.to_string());
            assert_eq!(found, expect.map_err(str::to_owned), "{text}");
        };
        check("InitialCorruptCheck=true", Ok(true));
        check("InitialCorruptCheck=false", Ok(false));
        check("LeaseCheckpoint=true,CompactHashCheck=true", Ok(false));
        check("AllAlpha=true", Ok(true));
        check("InitialCorruptCheck=false,AllAlpha=true", Ok(false));
        check("Nothing=true", Err("unrecognized feature gate: Nothing"));
        check("AllBeta", Err("missing bool value for AllBeta"));
        check("AllBeta=maybe", Err("\"maybe\" is neither true nor false"));
    }
}
