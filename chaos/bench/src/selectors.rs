//! `bench selectors`: measures writes that most watchers filter out. Pods are patched first without watchers, and then with watchers that
//! each select the pods of one application.

use anyhow::Result;
use clap::Args;
use serde_json::json;

use crate::load::objects::{core, new_time, pod};
use crate::load::{Comparison, Format, Informer, Session, Size};

const FORMATS: [Format; 4] = [Format::Protobuf, Format::Protobuf, Format::Json, Format::Metadata];

#[derive(Args)]
pub struct SelectorsArgs {
    #[command(flatten)]
    comparison: Comparison,
    #[command(flatten)]
    size: Size,
}

pub async fn run(args: SelectorsArgs) -> Result<()> {
    args.comparison.run(args.size, load).await
}

async fn load(session: &Session) -> Result<()> {
    let size = session.size;
    let (pods, apps) = (size.of(500), size.of(250));
    session.create_namespace().await?;
    let create =
        async |n: usize| session.typed("operator", n).create(&core("pods"), &pod(&format!("p{n}"), n % apps)).await;
    session.each(pods, create).await?;
    let mut watching = 0;
    for watchers in [0, size.of(200), size.of(2000)] {
        let informer = |n: usize| {
            Informer::new("/api/v1/pods", FORMATS[n % FORMATS.len()]).selecting(&format!("tier=web,app=a{}", n % apps))
        };
        session.inform((watching..watchers).map(informer).collect()).await?;
        watching = watchers;
        session.settle().await?;
        let patches = session.paced(size.of(400), 50.0, async |n| {
            let (path, patch) =
                (core(&format!("pods/p{}/status", n % pods)), json!({"status": {"message": new_time()}}));
            session.typed("operator", n % pods).strategic_patch(&path, &patch).await
        });
        session.step(&format!("status patches under {watchers} watchers"), patches).await?;
    }
    Ok(())
}
