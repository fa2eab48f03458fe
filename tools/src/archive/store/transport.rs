//! The HTTP client for S3. The library's own client limits the total time of a request, and cannot
//! see the progress of an upload. This one limits the time without progress.
//!
//! Invariant: a request that keeps moving bytes never times out, and one that stalls always does.

use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{TryStreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use member::config::duration;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey as Key, ClientOptions};
use reqwest::{Body, Certificate, NoProxy, Proxy};
use tokio::sync::watch;
use tokio::time::timeout;

/// The unit in which the progress of an upload is seen.
const PIECE_SIZE_BYTES: usize = 16 << 10;
/// Linux's largest send buffer. The progress of the bytes in it cannot be seen, so they get extra
/// time. If they do not move at all, the kernel ends the connection (`TCP_USER_TIMEOUT`).
const BUFFERED_SIZE_BYTES_MAX: usize = 4 << 20;
/// So many buffered bytes get the time limit once more.
const BUFFERED_BYTES_PER_LIMIT: usize = 1 << 20;

/// Makes clients that take the library's `timeout` as the longest time without progress.
#[derive(Debug)]
pub(super) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = Client::new(options).map(HttpClient::new);
        client.map_err(|source| object_store::Error::Generic { store: "S3", source })
    }
}

#[derive(Debug)]
struct Client {
    inner: reqwest::Client,
    limit: Duration,
}

impl Client {
    fn new(options: &ClientOptions) -> Result<Client, Box<dyn Error + Send + Sync>> {
        let value = |key| options.get_config_value(&key);
        let is_set = |key| {
            let value = value(key).unwrap_or_default().to_lowercase();
            ["1", "true", "on", "yes", "y"].contains(&value.as_str())
        };
        let duration = |key: Key| {
            duration::parse(&value(key).unwrap_or_default()).map_err(|_| {
                format!("AWS_{} must be a duration such as 30s", key.as_ref().to_uppercase())
            })
        };
        let limit = duration(Key::Timeout)?;
        let mut builder = reqwest::Client::builder()
            .user_agent(value(Key::UserAgent).unwrap_or_else(|| "corestone".to_owned()))
            .http1_only()
            .https_only(!is_set(Key::AllowHttp))
            .danger_accept_invalid_certs(is_set(Key::AllowInvalidCertificates))
            .connect_timeout(duration(Key::ConnectTimeout)?)
            .tcp_user_timeout(limit);
        if let Some(url) = value(Key::ProxyUrl) {
            let excluded = value(Key::ProxyExcludes).and_then(|it| NoProxy::from_string(&it));
            builder = builder.proxy(Proxy::all(url)?.no_proxy(excluded));
            if let Some(pem) = value(Key::ProxyCaCertificate) {
                builder = builder.tls_certs_merge([Certificate::from_pem(pem.as_bytes())?]);
            }
        }
        Ok(Client { inner: builder.build()?, limit })
    }

    /// Returns when a request has neither sent anything nor received a response for too long.
    async fn stall(&self, mut progress: watch::Receiver<usize>) -> HttpError {
        loop {
            let sent_bytes = *progress.borrow_and_update();
            let extra = sent_bytes.min(BUFFERED_SIZE_BYTES_MAX) / BUFFERED_BYTES_PER_LIMIT;
            let limit = self.limit.saturating_mul(1 + extra as u32);
            if !matches!(timeout(limit, progress.changed()).await, Ok(Ok(()))) {
                // The library repeats a request after a `Timeout`. That saves the other parts of an
                // upload, but would only delay the report of a server that responds to nothing.
                let is_upload = 0 < sent_bytes;
                let kind = if is_upload { HttpErrorKind::Timeout } else { HttpErrorKind::Unknown };
                return stalled(kind, limit);
            }
        }
    }
}

#[async_trait::async_trait]
impl HttpService for Client {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // This sender outlives the body, so that the wait for the response is timed too.
        let (sent_bytes, progress) = watch::channel(0);
        let request = request.map(|body| counted(body, sent_bytes.clone()));
        let response = tokio::select! {
            biased;
            response = self.inner.execute(request.try_into().map_err(failed)?) => response,
            error = self.stall(progress) => return Err(error),
        };
        let response = http::Response::<Body>::from(response.map_err(failed)?);
        Ok(response.map(|body| limited(body, self.limit)))
    }
}

/// A request's body that counts the bytes which the connection has taken.
fn counted(body: HttpRequestBody, sent_bytes: watch::Sender<usize>) -> Body {
    // A short document, whose request has no Content-Length header yet.
    if let Some(bytes) = body.as_bytes() {
        return bytes.clone().into();
    }
    let split = |bytes: Bytes| {
        let pieces = bytes.chunks(PIECE_SIZE_BYTES).map(|piece| Ok(bytes.slice_ref(piece)));
        stream::iter(pieces.collect::<Vec<Result<_, HttpError>>>())
    };
    let count = move |piece: &Bytes| sent_bytes.send_modify(|total| *total += piece.len());
    Body::wrap_stream(body.into_data_stream().map_ok(split).try_flatten().inspect_ok(count))
}

/// A response's body that fails if nothing arrives for `limit`.
fn limited(body: Body, limit: Duration) -> HttpResponseBody {
    let frames = stream::try_unfold(body, move |mut body| async move {
        let frame = timeout(limit, body.frame()).await;
        let frame = frame.map_err(|_| stalled(HttpErrorKind::Timeout, limit))?;
        Ok(frame.transpose().map_err(failed)?.map(|frame| (frame, body)))
    });
    HttpResponseBody::new(StreamBody::new(frames))
}

fn stalled(kind: HttpErrorKind, limit: Duration) -> HttpError {
    let text = format!("timed out after {limit:?} without progress");
    HttpError::new_boxed(kind, text.into())
}

/// The kind decides whether the library repeats the request. Each of the archive's requests may be
/// repeated: a caller that finds a name taken compares the file with its own.
fn failed(error: reqwest::Error) -> HttpError {
    let kind = if error.is_timeout() {
        HttpErrorKind::Timeout
    } else if error.is_request() {
        HttpErrorKind::Request
    } else {
        HttpErrorKind::Unknown
    };
    HttpError::new(kind, error.without_url())
}
