//! `bench rest`: measures an idle cluster in real time. First no client does anything, and then ten operators only renew their leader
//! election Leases.

use anyhow::Result;
use clap::Args;

use crate::load::objects::{Leases, RENEWALS_A_DAY};
use crate::load::{Comparison, Role, Session, Size};

/// The length of each step, in seconds. It includes one compaction of the store.
const SECONDS: usize = 300;
const OPERATORS: usize = 10;
const RENEWALS_A_SECOND: usize = RENEWALS_A_DAY / 86_400;

#[derive(Args)]
pub struct RestArgs {
    #[command(flatten)]
    comparison: Comparison,
    #[command(flatten)]
    size: Size,
}

pub async fn run(args: RestArgs) -> Result<()> {
    args.comparison.run(args.size, load).await
}

async fn load(session: &Session) -> Result<()> {
    let seconds = session.size.of(SECONDS);
    session.create_namespace().await?;
    let leases = Leases::acquire(session, OPERATORS).await?;
    session.settle().await?;
    session.idle(seconds).await?;
    let count = seconds * RENEWALS_A_SECOND;
    let renewals = session.paced(count, RENEWALS_A_SECOND as f64, async |n| leases.renew(session, n).await);
    let role = Role::Writes { count, daily: RENEWALS_A_DAY };
    session.step_as(role, "renew a Lease", renewals).await
}
