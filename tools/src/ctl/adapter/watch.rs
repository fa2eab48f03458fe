//! Relays a watch from a gRPC stream of its own.
//!
//! Invariant: the stream is read only as fast as the client grants credit.

use std::sync::Arc;

use api::wire::{
    Delivery, EventsMessage, WatchCanceled, WatchCreateRequest, WatchFilter, WireResponseHeader,
};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use member::remote::grpc_client::{Connection, with_cause};
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb as pb;
use pb::watch_create_request::FilterType::{Nodelete, Noput};
use pb::watch_request::RequestUnion;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use super::convert;
use super::link::Link;

type Requests = ReceiverStream<pb::WatchRequest>;

/// Dropping this cancels the watch.
pub(super) struct Watch {
    requests: mpsc::Sender<pb::WatchRequest>,
    alive: oneshot::Sender<()>,
}

impl Watch {
    /// Returns the watch, and the call that runs it.
    pub fn new(
        link: Arc<Link>,
        id: u64,
        create: &WatchCreateRequest<'_>,
    ) -> (Watch, BoxFuture<'static, Result<(), Status>>) {
        let ((requests, stream), (alive, dropped)) = (requests_for(create), oneshot::channel());
        let call = async move {
            tokio::select! {
                outcome = relay(&link, id, stream) => return outcome,
                _ = dropped => {}
            }
            let canceled = WatchCanceled { compact_revision: 0, reason: "" };
            link.send(|outbox| outbox.watch_canceled(id, WireResponseHeader::default(), canceled));
            Ok(())
        };
        (Watch { requests, alive }, Box::pin(call))
    }

    pub fn is_open(&self) -> bool {
        !self.alive.is_closed()
    }

    pub fn request_progress(&self) {
        let request_union = Some(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
        // A full queue holds such a request already.
        let _ = self.requests.try_send(pb::WatchRequest { request_union });
    }
}

fn requests_for(create: &WatchCreateRequest<'_>) -> (mpsc::Sender<pb::WatchRequest>, Requests) {
    let request_union = Some(RequestUnion::CreateRequest(pb::WatchCreateRequest {
        key: Bytes::copy_from_slice(create.key),
        range_end: Bytes::copy_from_slice(create.range_end),
        start_revision: create.start_revision,
        progress_notify: create.progress_notify,
        prev_kv: create.prev_kv,
        filters: match create.filter {
            WatchFilter::All => Vec::new(),
            WatchFilter::NoPut => vec![Noput.into()],
            WatchFilter::NoDelete => vec![Nodelete.into()],
            WatchFilter::Nothing => vec![Noput.into(), Nodelete.into()],
        },
        ..pb::WatchCreateRequest::default()
    }));
    let (sender, receiver) = mpsc::channel(2);
    sender.try_send(pb::WatchRequest { request_union }).expect("the queue is new");
    (sender, ReceiverStream::new(receiver))
}

async fn relay(link: &Link, id: u64, requests: Requests) -> Result<(), Status> {
    let server = link.settings.apply(&link.server())?;
    let mut responses = server.stream::<_, pb::WatchResponse>(Method::Watch, requests).await?;
    let mut is_created = false;
    loop {
        let response = match responses.message().await.map_err(with_cause) {
            Ok(Some(response)) => response,
            Err(status) if !matches!(status.code(), Code::Cancelled | Code::Unavailable) => {
                return Err(status);
            }
            // The member is stopping, so the client must resume the watch on another connection.
            _ => return Err(Status::unavailable("the server ended a watch's stream")),
        };
        let (header, events) = (convert::header(response.header), convert::events(&response));
        let (compact_revision, reason) = (response.compact_revision, &response.cancel_reason);
        if response.canceled || compact_revision != 0 {
            let canceled = WatchCanceled { compact_revision, reason };
            link.send(|outbox| outbox.watch_canceled(id, header, canceled));
            return Ok(());
        }
        if !std::mem::replace(&mut is_created, true) {
            link.send(|outbox| outbox.watch_created(id, header));
        } else if events.is_empty() {
            link.send(|outbox| outbox.watch_progress(id, header));
        }
        while !events.is_empty() {
            let changed = link.capacity_changed.notified();
            match link.send(|outbox| outbox.watch_events(id, &EventsMessage::new(header, &events)))
            {
                Delivery::Sent { .. } => break,
                Delivery::NoCredit | Delivery::Congested => changed.await,
            }
        }
    }
}

/// Asks to watch an empty range. Unlike other refusals, this one comes with a header.
pub(super) async fn header_of_refusal(
    server: &Connection,
) -> Result<Option<pb::ResponseHeader>, Status> {
    let empty = WatchCreateRequest { key: b"b", range_end: b"a", ..WatchCreateRequest::default() };
    let (_open, requests) = requests_for(&empty);
    let mut responses = server.stream::<_, pb::WatchResponse>(Method::Watch, requests).await?;
    Ok(responses.message().await.map_err(with_cause)?.and_then(|response| response.header))
}
