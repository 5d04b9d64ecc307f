//! `bench day`: simulates a day of a small cluster that is managed by GitOps, on any control plane.

mod objects;
mod steps;

use anyhow::Result;
use clap::Args;

use self::objects::Manifest;
use crate::load::crds::CrdSource;
use crate::load::{Comparison, Size};

#[derive(Args)]
pub struct DayArgs {
    #[command(flatten)]
    comparison: Comparison,
    #[command(flatten)]
    source: CrdSource,
    /// The number of Helm release Secrets, of 200 KB each.
    #[arg(long, default_value_t = 300)]
    secrets: usize,
}

pub async fn run(args: DayArgs) -> Result<()> {
    let crds = args.source.read(Size::FULL)?.into_iter();
    let crds: Vec<_> = crds.map(|crd| Manifest { path: crd.path, body: crd.object.to_string().into() }).collect();
    args.comparison.run(Size::FULL, async |session| steps::run(session, &crds, args.secrets).await).await
}
