//! Masters whose disks have no bytes or inodes left.
