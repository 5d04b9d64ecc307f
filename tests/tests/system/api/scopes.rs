//! Tests the lists and watches of a real `xebec` process. It makes pseudo-random writes, and compares the results with a model of the
//! objects in a plain map.

#[path = "../../../../control-plane/api-server/tests/api/model.rs"]
mod model;

use anyhow::Result;
use model::{Model, Step, Subject};
use serde_json::json;
use tests::Cluster;

const SEED: u64 = 0x5eed;
const STEPS: usize = 250;

/// Returns a deterministic sequence of pseudo-random test steps from the seed `state`, generated with SplitMix64.
fn steps(mut state: u64) -> impl Iterator<Item = Step> {
    std::iter::from_fn(move || {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        let bytes = (mixed ^ (mixed >> 31)).to_le_bytes();
        Some(std::array::from_fn(|i| bytes[i]))
    })
}

#[tokio::test]
async fn lists_and_watches_match_a_model_after_random_writes_of_secrets() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let subject = Subject {
        plural: "secrets",
        field: "type",
        values: ["example.com/a", "example.com/b"],
        object: |value| json!({"apiVersion": "v1", "kind": "Secret", "type": value}),
    };
    let mut model = Model::new(cluster.client().await?, subject).await;
    let steps: Vec<Step> = steps(SEED).take(STEPS).collect();
    // Watches end after each part, so that many are begun.
    for part in steps.chunks(25) {
        model.run(part).await;
    }
    Ok(())
}
