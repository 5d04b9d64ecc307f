//! Why a continuous backup cannot be written or restored.

use jiff::Timestamp;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Storage(Box<dyn std::error::Error + Send + Sync>),
    #[error("{0} does not respond")]
    Timeout(String),
    #[error(transparent)]
    Store(#[from] raft_store::Error),
    #[error("the datastore no longer has the changes that were not uploaded")]
    Watch(#[from] raft_store::WatchError),
    #[error(transparent)]
    Key(#[from] crate::json_key::KeyError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error("the namespace kube-system does not exist yet")]
    NoIdentity,
    #[error("{0} holds the backup of another cluster: give each cluster a folder of its own")]
    OtherCluster(String),
    #[error(
        "the backup ends with timeline {0}, which a later restore or reset of this cluster has begun: if that has replaced this master, run `xebec cluster rejoin` here, and otherwise give this cluster's backup another folder"
    )]
    Replaced(u32),
    #[error(
        "another master of this cluster has begun timeline {0}, which --to-time now reads: if this cluster is the one to keep, stop the other, and restart this master"
    )]
    Superseded(u32),
    #[error("{0} holds no snapshot of a continuous backup")]
    Empty(String),
    #[error("the first moment that can be restored is {0:.3}")]
    TooEarly(Timestamp),
    #[error(
        "the backup has no change after {0:.3}, so the cluster was idle or its later changes were not uploaded: that is the last moment \
         that can be restored, also with --to-time latest"
    )]
    TooLate(Timestamp),
    #[error("{gap}; the last moment before it that can be restored is {}{}",
        .last.map_or("none".to_owned(), |last| format!("{last:.3}")),
        .next.map(|next| format!(", and the first after it is {next:.3}")).unwrap_or_default())]
    Gap { gap: Gap, last: Option<Timestamp>, next: Option<Timestamp> },
}

#[derive(Debug, thiserror::Error)]
pub enum Gap {
    #[error("the backup has a gap after revision {0}")]
    Missing(i64),
    #[error("the segment {0} is damaged: {1}")]
    Segment(String, Damage),
    #[error("no snapshot for that moment can be read (try again if the storage was down): {}", health::describe(.0))]
    Snapshot(Box<Error>),
}

#[derive(Debug, thiserror::Error)]
pub enum Damage {
    #[error(transparent)]
    Compression(#[from] std::io::Error),
    #[error(transparent)]
    Encoding(#[from] prost::DecodeError),
    #[error("it has format {0}, which this version does not read")]
    Format(u32),
    #[error("its content does not match its name")]
    Name,
}
