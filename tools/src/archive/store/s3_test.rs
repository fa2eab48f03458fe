//! Tests the requests to S3 against a scripted server on loopback. The server runs on the client's
//! thread, so a busy machine pauses both.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use object_store::ClientOptions;
use object_store::aws::AmazonS3Builder;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::sleep;

use super::{ArchiveError, PART_SIZE_BYTES, Store, s3};

/// For transfers that must not time out, and take longer than this.
const LIMIT: Duration = Duration::from_secs(1);
const NO_LIMIT: Duration = Duration::from_secs(600);

struct Request {
    /// The request line and the headers.
    head: String,
    stream: BufReader<TcpStream>,
}

impl Request {
    /// Reads the body, with a pause after each 128 KiB.
    async fn receive(&mut self, pause: Duration) {
        let length = self.head.lines().find_map(|line| line.strip_prefix("content-length: "));
        for piece in vec![0; length.map_or(0, |it| it.parse().unwrap())].chunks_mut(128 << 10) {
            if self.stream.read_exact(piece).await.is_ok() {
                sleep(pause).await;
            }
        }
    }

    async fn begin_response(&mut self, status: u16, size_bytes: usize) {
        let last = size_bytes.saturating_sub(1);
        self.send(&format!(
            "HTTP/1.1 {status} \r\nconnection: close\r\netag: \"1\"\r\ncontent-length: {size_bytes}\r\n\
             content-range: bytes 0-{last}/{size_bytes}\r\n\r\n"
        ))
        .await;
    }

    async fn send(&mut self, text: &str) {
        // The client may have given up.
        let _ = self.stream.write_all(text.as_bytes()).await;
    }

    async fn respond(mut self, status: u16, body: &str) {
        self.receive(Duration::ZERO).await;
        self.begin_response(status, body.len()).await;
        self.send(body).await;
    }

    async fn stall(self) {
        std::future::pending().await
    }
}

fn store_with<F: Future<Output = ()> + Send + 'static>(
    limit: Duration,
    serve: impl Fn(Request) -> F + Send + 'static,
) -> Store {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(128 << 10).unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let url = format!("http://{}", socket.local_addr().unwrap());
    let listener = socket.listen(16).unwrap();
    tokio::spawn(async move {
        loop {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut head = String::new();
            while "\r\n".len() < stream.read_line(&mut head).await.unwrap_or(0) {}
            tokio::spawn(serve(Request { head, stream }));
        }
    });
    // Naming the server as the proxy overrides a proxy in the environment.
    let options = ClientOptions::new().with_allow_http(true).with_proxy_url(&url);
    let builder = AmazonS3Builder::new()
        .with_client_options(options.with_timeout(limit))
        .with_endpoint(&url)
        .with_metadata_endpoint(&url)
        .with_bucket_name("bucket")
        .with_access_key_id("test")
        .with_secret_access_key("test");
    let objects = Arc::new(s3::connect(builder).unwrap());
    Store { objects, location: "s3://bucket".to_owned(), directory: None }
}

#[tokio::test]
async fn slow_transfers_outlast_the_time_limit() {
    let store = store_with(LIMIT, |mut request| async move {
        if request.head.starts_with("PUT") {
            // Six limits in all, which is more than buffered bytes get.
            request.receive(LIMIT / 32).await;
            return request.begin_response(200, 0).await;
        }
        request.begin_response(206, 100).await;
        for _ in 0..100 {
            sleep(LIMIT / 32).await;
            request.send("x").await;
        }
    });
    let upload = store.create("up", vec![0; 24 << 20].into());
    let (created, read) = tokio::join!(upload, store.read_start("down", 100));
    assert!(created.unwrap());
    assert_eq!(read.unwrap().unwrap(), "x".repeat(100));
}

#[tokio::test]
async fn a_transfer_that_stalls_at_any_point_times_out() {
    let store = store_with(LIMIT / 10, |mut request| async move {
        if request.head.contains("/response-body") {
            request.begin_response(206, 100).await;
        } else if request.head.contains("/response-head") {
            request.receive(Duration::ZERO).await;
        }
        request.stall().await;
    });
    for error in [
        store.create("request-body", vec![0; 16 << 20].into()).await.unwrap_err(),
        store.create("response-head", "small".into()).await.unwrap_err(),
        store.read_start("response-head", 100).await.unwrap_err(),
        store.read_start("response-body", 100).await.unwrap_err(),
    ] {
        assert!(error.to_string().contains("timed out"), "{error}");
    }
}

const STARTED: &str = "<Result><UploadId>1</UploadId><ETag>1</ETag></Result>";

async fn upload_two_parts(store: &Store) -> Result<(), ArchiveError> {
    let file = tempfile::tempfile().unwrap();
    file.set_len(PART_SIZE_BYTES + 1).unwrap();
    store.upload("base", &file, PART_SIZE_BYTES + 1).await
}

#[tokio::test]
async fn every_upload_has_the_checksum_that_object_lock_requires() {
    let store = store_with(NO_LIMIT, |request| {
        let is_valid =
            request.head.starts_with("POST") || request.head.contains("checksum-sha256:");
        request.respond(if is_valid { 200 } else { 400 }, STARTED)
    });
    assert!(store.create("segment", "bytes".into()).await.unwrap());
    upload_two_parts(&store).await.unwrap();
}

#[tokio::test]
async fn a_full_bucket_is_recognised_and_the_upload_is_aborted() {
    static IS_ABORTED: AtomicBool = AtomicBool::new(false);
    let store = store_with(NO_LIMIT, |request| match request.head.split(' ').next() {
        Some("POST") => request.respond(200, STARTED),
        Some("DELETE") => {
            IS_ABORTED.store(true, Ordering::Relaxed);
            request.respond(403, "<Error><Code>AccessDenied</Code></Error>")
        }
        _ => request.respond(403, "<Code>QuotaExceeded</Code><Message>1 GB is used.</Message>"),
    });
    let error = upload_two_parts(&store).await.unwrap_err();
    assert!(error.to_string().ends_with("QuotaExceeded: 1 GB is used."), "{error}");
    assert!(matches!(error, ArchiveError::Full(_)) && IS_ABORTED.load(Ordering::Relaxed));
}
