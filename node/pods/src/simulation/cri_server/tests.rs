//! Tests of the CRI client's timeouts, and of the gRPC codes that its failures get.

use tokio::time::{Instant, sleep_until};

use super::*;

/// Awaits a CRI call, and returns its gRPC code and the seconds that it took.
async fn ends<T>(call: impl Future<Output = Result<T, Status>>) -> (Code, u64) {
    let begun = Instant::now();
    let code = call.await.err().map_or(Code::Ok, |status| status.code());
    (code, begun.elapsed().as_secs())
}

async fn probe(cri: &Cri) -> (Code, u64) {
    ends(cri.exec_sync("c", Vec::new(), Duration::from_secs(1))).await
}

#[tokio::test(start_paused = true)]
async fn calls_to_a_runtime_that_hangs_time_out() {
    let (cri, late) = (serve(|_, _| pending()), Code::DeadlineExceeded);
    assert_eq!(ends(cri.list_containers(&[])).await, (late, 120));
    assert_eq!(ends(cri.start_container("c")).await, (late, 120));
    assert_eq!(ends(cri.stop_container("c", 3600)).await, (late, 3720));
    let sandbox = cri.run_sandbox(Default::default(), String::new());
    assert_eq!(ends(sandbox).await, (late, 240));
    // That says nothing about the container.
    assert_eq!(probe(&cri).await, (Code::Unavailable, 121));
}

#[tokio::test(start_paused = true)]
async fn exec_probe_does_not_fail_while_the_container_runtime_is_stalled() {
    let end = Instant::now() + Duration::from_secs(60);
    let cri = serve(move |_, _| sleep_until(end).map(|()| Outcome::message(Vec::new())));
    assert_eq!(probe(&cri).await, (Code::Ok, 60));
}

#[tokio::test(start_paused = true)]
async fn exec_probe_times_out_if_its_command_keeps_its_output_open() {
    let cri = serve(|method, _| async move {
        match method.as_str() {
            "Version" => Outcome::message(version()),
            _ => pending().await,
        }
    });
    assert_eq!(probe(&cri).await, (Code::DeadlineExceeded, 11));
}

#[tokio::test(start_paused = true)]
async fn cri_client_maps_a_reset_to_unavailable_and_ignores_not_found_when_stopping() {
    let cri = serve(|_, _| ready(Outcome::Reset));
    assert_eq!(ends(cri.stop_sandbox("s")).await, (Code::Unavailable, 0));
    let cri = serve(|_, _| ready(Outcome::Error(Status::not_found(""))));
    assert_eq!(ends(cri.stop_sandbox("s")).await, (Code::Ok, 0));
    assert_eq!(ends(cri.stop_container("c", 1)).await, (Code::Ok, 0));
    assert_eq!(cri.container_status("c").await.unwrap(), None);
    assert_eq!(ends(cri.start_container("c")).await, (Code::NotFound, 0));
}

#[tokio::test(start_paused = true)]
async fn network_not_ready_error_is_cleared_once_the_runtime_stops_reporting_it() {
    let end = Instant::now() + Duration::from_secs(1000);
    let client = serve(move |_, _| {
        let conditions = vec![cri::RuntimeCondition {
            r#type: "NetworkReady".into(),
            status: Instant::now() >= end,
            reason: "NetworkPluginNotReady".into(),
            message: "no configuration".into(),
        }];
        let response = cri::StatusResponse { status: Some(cri::RuntimeStatus { conditions }), ..Default::default() };
        ready(Outcome::message(response.encode_to_vec()))
    });
    assert_eq!(client.network_error().await, None, "no status is known yet");
    client.status(false).await.unwrap();
    let error = client.network_error().await.unwrap();
    assert!(error.ends_with("reason:NetworkPluginNotReady message:no configuration"));
    sleep_until(end).await;
    assert_eq!(client.network_error().await, None);
}
