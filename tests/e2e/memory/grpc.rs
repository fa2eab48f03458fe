//! A minimal gRPC client that reads a response only on demand, so that a test can act as a slow or
//! stalled client.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use net::etcd::proto::etcdserverpb::watch_request::RequestUnion;
use net::etcd::proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use prost::Message;

/// One connection.
#[derive(Clone)]
pub struct Grpc {
    sender: SendRequest<Bytes>,
    /// Sent with every call.
    pub metadata: Vec<(&'static str, String)>,
}

/// One call.
pub struct Call {
    _requests: SendStream<Bytes>,
    head: Option<ResponseFuture>,
    body: Option<RecvStream>,
    received: BytesMut,
}

impl Grpc {
    pub async fn connect(address: &str) -> Grpc {
        let socket = tokio::net::TcpStream::connect(address).await.unwrap();
        socket.set_nodelay(true).unwrap();
        // Streams that are not read must not use up the window of the others.
        let mut builder = h2::client::Builder::new();
        builder.initial_connection_window_size(1 << 30).initial_window_size(128 << 10);
        let (sender, connection) = builder.handshake(socket).await.unwrap();
        tokio::spawn(connection);
        Grpc { sender, metadata: Vec::new() }
    }

    /// Sends the only request of a call to a method such as `KV/Range`.
    pub async fn send(&self, method: &str, request: &impl Message) -> Call {
        let head = http::Request::post(format!("http://member/etcdserverpb.{method}"));
        let head = head.header("content-type", "application/grpc").header("te", "trailers");
        let head = self.metadata.iter().fold(head, |head, (name, value)| head.header(*name, value));
        let mut sender = self.sender.clone().ready().await.unwrap();
        let (head, mut requests) = sender.send_request(head.body(()).unwrap(), false).unwrap();
        let mut message = vec![0];
        message.put_u32(request.encoded_len().try_into().unwrap());
        request.encode(&mut message).unwrap();
        requests.send_data(message.into(), method != "Watch/Watch").unwrap();
        Call { _requests: requests, head: Some(head), body: None, received: BytesMut::new() }
    }

    /// Opens a stream with one watch, and waits until the watch is created.
    pub async fn watch(&self, create: WatchCreateRequest) -> Call {
        self.try_watch(create).await.unwrap()
    }

    /// Like [`Grpc::watch`], but returns the reason if the watch is refused.
    pub async fn try_watch(&self, create: WatchCreateRequest) -> Result<Call, String> {
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut call = self.send("Watch/Watch", &request).await;
        let response: WatchResponse = call.next().await?;
        assert!(response.created);
        if response.canceled { Err(response.cancel_reason) } else { Ok(call) }
    }
}

impl Call {
    /// Waits for the head of the response, and reads nothing of its messages.
    pub async fn begun(&mut self) -> Result<(), String> {
        if let Some(head) = self.head.take() {
            let response = head.await.map_err(|error| error.to_string())?;
            if let Some(message) = response.headers().get("grpc-message") {
                return Err(message.to_str().unwrap().replace("%20", " "));
            }
            self.body = Some(response.into_body());
        }
        Ok(())
    }

    /// The next message, or why there is none.
    pub async fn next<M: Message + Default>(&mut self) -> Result<M, String> {
        self.begun().await?;
        loop {
            if let Some(mut prefix) = self.received.get(1..5)
                && let size = prefix.get_u32() as usize
                && 5 + size <= self.received.len()
            {
                let message = self.received.split_to(5 + size).freeze().slice(5..);
                return Ok(M::decode(message).unwrap());
            }
            self.receive().await?;
        }
    }

    /// Reads one frame of a response that has begun.
    pub async fn receive(&mut self) -> Result<(), String> {
        let body = self.body.as_mut().unwrap();
        let data = body.data().await.ok_or("the stream ended")?;
        let data = data.map_err(|error| error.to_string())?;
        body.flow_control().release_capacity(data.len()).map_err(|error| error.to_string())?;
        self.received.extend_from_slice(&data);
        Ok(())
    }
}
