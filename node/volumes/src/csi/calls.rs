//! Converts between the agent's volume types and CSI's messages. It does no I/O.

use xebec_proto::csi as pb;
use xebec_proto::csi::volume_capability::{
    AccessMode as Access, AccessType as CsiAccessType, BlockVolume, MountVolume, access_mode::Mode,
};
use xebec_proto::csi::volume_usage::Unit;

use crate::driver::{AccessMode, AccessType, Amount, Capabilities, Usage, VolumeUse};

/// Builds the CSI `VolumeCapability` that describes how a volume is used, for a driver with these capabilities.
pub(super) fn capability(volume: &VolumeUse, capabilities: Capabilities) -> pb::VolumeCapability {
    let access = match &volume.access_type {
        AccessType::Block => CsiAccessType::Block(BlockVolume {}),
        AccessType::Mount { fs_type, flags, group } => CsiAccessType::Mount(MountVolume {
            fs_type: fs_type.clone(),
            mount_flags: flags.clone(),
            volume_mount_group: group.map(|gid| gid.to_string()).unwrap_or_default(),
        }),
    };
    pb::VolumeCapability {
        access_type: Some(access),
        access_mode: Some(Access { mode: mode(volume.mode, capabilities.single_writer).into() }),
    }
}

/// Converts a Kubernetes access mode to the CSI one. `single_writer` says whether the driver distinguishes a single pod from several pods
/// on one node. If it does not, `ReadWriteOnce` and `ReadWriteOncePod` map to the same mode.
fn mode(mode: AccessMode, single_writer: bool) -> Mode {
    match mode {
        AccessMode::ReadOnlyMany => Mode::MultiNodeReaderOnly,
        AccessMode::ReadWriteMany => Mode::MultiNodeMultiWriter,
        AccessMode::ReadWriteOnce if single_writer => Mode::SingleNodeMultiWriter,
        AccessMode::ReadWriteOncePod if single_writer => Mode::SingleNodeSingleWriter,
        AccessMode::ReadWriteOnce | AccessMode::ReadWriteOncePod => Mode::SingleNodeWriter,
    }
}

pub(super) fn usage(response: pb::NodeGetVolumeStatsResponse) -> Usage {
    let mut usage = Usage {
        condition_message: response.volume_condition.map(|condition| {
            if condition.abnormal && condition.message.is_empty() {
                "the driver reports an abnormal condition without a message".into()
            } else if condition.abnormal {
                condition.message
            } else {
                String::new()
            }
        }),
        ..Usage::default()
    };
    for found in response.usage {
        let amount = Amount { total: found.total, used: found.used, available: found.available };
        match found.unit() {
            Unit::Bytes => usage.bytes = Some(amount),
            Unit::Inodes => usage.inodes = Some(amount),
            Unit::Unknown => {}
        }
    }
    usage
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn access_modes_are_converted_to_those_that_the_driver_supports() {
        let check = |asked, single_writer, expect| assert_eq!(mode(asked, single_writer), expect);
        check(AccessMode::ReadWriteOnce, false, Mode::SingleNodeWriter);
        check(AccessMode::ReadWriteOncePod, false, Mode::SingleNodeWriter);
        check(AccessMode::ReadWriteOnce, true, Mode::SingleNodeMultiWriter);
        check(AccessMode::ReadWriteOncePod, true, Mode::SingleNodeSingleWriter);
        check(AccessMode::ReadWriteMany, true, Mode::MultiNodeMultiWriter);
    }

    #[test]
    fn message_of_a_csi_volume_condition_is_reported_only_if_the_condition_is_abnormal() {
        let check = |condition: Option<(bool, &str)>, expect: Option<&str>| {
            let condition =
                condition.map(|(abnormal, message)| pb::VolumeCondition { abnormal, message: message.into() });
            let response = pb::NodeGetVolumeStatsResponse { usage: Vec::new(), volume_condition: condition };
            assert_eq!(usage(response).condition_message.as_deref(), expect);
        };
        check(None, None);
        check(Some((false, "fine")), Some(""));
        check(Some((true, "on fire")), Some("on fire"));
    }
}
