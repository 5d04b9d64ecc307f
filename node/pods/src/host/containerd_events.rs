//! A client of containerd's own event service, which is used only for events about containers that have exited.

use futures::{Stream, StreamExt};
use prost::Message;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;

#[derive(Clone, PartialEq, Message)]
struct SubscribeRequest {
    #[prost(string, repeated, tag = "1")]
    filters: Vec<String>,
}

/// The fields of a containerd event that the agent reads.
#[derive(Clone, PartialEq, Message)]
struct Envelope {
    #[prost(message, optional, tag = "4")]
    event: Option<Any>,
}

#[derive(Clone, PartialEq, Message)]
struct Any {
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// containerd's event for the exit of a process.
#[derive(Clone, PartialEq, Message)]
struct TaskExit {
    #[prost(string, tag = "1")]
    container_id: String,
    /// The id of the process that exited. For a container's init process it is the container's id, and an exec process has its own id.
    #[prost(string, tag = "2")]
    id: String,
}

/// Subscribes to containerd's events, and returns a stream with the id of each CRI container or sandbox that exits.
pub(super) async fn subscribe(channel: Channel) -> Result<impl Stream<Item = String>, tonic::Status> {
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await.map_err(|e| tonic::Status::unavailable(e.to_string()))?;
    let filters = vec!["topic==\"/tasks/exit\",namespace==k8s.io".into()];
    let codec = tonic_prost::ProstCodec::<SubscribeRequest, Envelope>::default();
    let path = PathAndQuery::from_static("/containerd.services.events.v1.Events/Subscribe");
    let request = tonic::Request::new(SubscribeRequest { filters });
    let stream = client.server_streaming(request, path, codec).await?.into_inner();
    Ok(stream
        .take_while(|event| futures::future::ready(event.is_ok()))
        .filter_map(|event| futures::future::ready(event.ok().and_then(|e| ended(&e)))))
}

/// Returns the encoded event that containerd sends when a container's init process exits.
#[cfg(test)]
pub(crate) fn exit_event(id: String) -> Vec<u8> {
    let container_id = id.clone();
    let value = TaskExit { container_id, id }.encode_to_vec();
    let event = Some(Any { value });
    Envelope { event }.encode_to_vec()
}

/// Returns the id of the container whose init process exited, if the containerd event reports such an exit.
fn ended(envelope: &Envelope) -> Option<String> {
    let exit = TaskExit::decode(envelope.event.as_ref()?.value.as_slice()).ok()?;
    (exit.id == exit.container_id).then_some(exit.container_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exit_of_the_init_process_ends_a_container() {
        let check = |id: &str, expect: Option<&str>| {
            let exit = TaskExit { container_id: "c".into(), id: id.into() };
            let event = Any { value: exit.encode_to_vec() };
            let envelope = Envelope { event: Some(event) };
            assert_eq!(ended(&envelope).as_deref(), expect, "{id}");
        };
        check("c", Some("c"));
        check("probe", None);
    }
}
