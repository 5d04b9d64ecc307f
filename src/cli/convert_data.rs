//! Flags of `xebec convert-data`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::DATA_DIR;

#[derive(Args, Debug, Clone)]
pub struct ConvertDataArgs {
    /// The version whose format the data gets.
    #[arg(long, value_enum, value_name = "VERSION")]
    pub to: Release,
    /// Data directory of the master, the witness or `xebec store`.
    #[arg(long, value_name = "DIR", default_value = DATA_DIR)]
    pub data_dir: PathBuf,
}

#[derive(ValueEnum, Debug, Clone, Copy)]
pub enum Release {
    #[value(name = "0.4")]
    Previous,
    #[value(name = "0.5", aliases = ["0.6", "0.7"])]
    Current,
}
