//! file-util: durable replacement of files, free space, and the decoding of users' text files.

pub mod atomic_file;
pub mod disk_space;
pub mod placeholder;
pub mod text_file;
