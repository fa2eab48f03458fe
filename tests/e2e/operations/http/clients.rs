//! Starts members and makes HTTP/1, HTTP/2 and gRPC requests in ways that show the details on the
//! wire, such as headers and the boundaries of chunks.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use bytes::Bytes;
use h2::client::SendRequest;
use kit::ca::CertificateAuthority;
use kit::process::{IoDriver, Member, Program};
use kit::wait::TIMEOUT;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};

pub const CORESTONE: Program = Program::Corestone(IoDriver::Auto);

pub fn free_address() -> String {
    format!("127.0.0.1:{}", kit::ports::free_port())
}

pub fn address_of(url: &str) -> String {
    url.strip_prefix("http://").unwrap().to_owned()
}

/// The first log line that contains `text`.
pub fn log_line(member: &Member, text: &str) -> Value {
    let line = member.log().wait_for(text, TIMEOUT).unwrap_or_else(|| panic!("no line has {text}"));
    serde_json::from_str(&line).unwrap()
}

/// A member that serves clients without TLS at its usual URL, and with TLS at a second one.
pub struct WithTls {
    pub member: Member,
    tls_address: String,
    ca: CertificateAuthority,
}

impl WithTls {
    pub fn start(program: &Program, flags: &[&str]) -> WithTls {
        let (ca, tls_address) = (CertificateAuthority::new(), free_address());
        ca.sign_for_peers("member");
        let mut member = Member::unstarted(program, flags);
        let plain_url = member.client_url();
        member.add_flag(&format!("--listen-client-urls={plain_url},https://{tls_address}"));
        member.add_flag(&format!("--cert-file={}", ca.path("member.pem").display()));
        member.add_flag(&format!("--key-file={}", ca.path("member.key").display()));
        member.restart();
        WithTls { member, tls_address, ca }
    }

    /// Opens a TLS connection for HTTP/2.
    pub async fn connect(&self) -> impl AsyncRead + AsyncWrite + Send + Unpin + use<> {
        let socket = tokio::net::TcpStream::connect(&self.tls_address).await.unwrap();
        let connector = self.ca.connector_for(None, "h2");
        connector.connect("127.0.0.1".try_into().unwrap(), socket).await.unwrap()
    }
}

/// An HTTP/1 connection.
pub struct Http1(pub BufReader<TcpStream>);

/// The status line and headers of an HTTP/1 response.
#[derive(Debug)]
pub struct Head(Vec<String>);

impl Head {
    pub fn status(&self) -> u16 {
        self.0[0].split(' ').nth(1).unwrap().parse().unwrap()
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        let mut fields = self.0.iter().filter_map(|line| line.split_once(": "));
        fields.find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }
}

impl Http1 {
    pub fn connect(address: &str) -> Http1 {
        let socket = TcpStream::connect(address).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        Http1(BufReader::new(socket))
    }

    pub fn local_address(&self) -> String {
        self.0.get_ref().local_addr().unwrap().to_string()
    }

    pub fn write(&mut self, bytes: &[u8]) {
        self.0.get_mut().write_all(bytes).unwrap();
    }

    /// Sends a request. `start` is its verb and target.
    pub fn send(&mut self, start: &str, headers: &[&str], body: &str) {
        let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
        let size = body.len();
        let request = format!("{start} HTTP/1.1\r\n{headers}Content-Length: {size}\r\n\r\n{body}");
        self.write(request.as_bytes());
    }

    /// Calls the gateway and expects success.
    pub fn call(&mut self, path: &str, headers: &[&str], body: &str) -> Value {
        let headers = [&["Host: member"], headers].concat();
        let (head, body) = self.exchange(&format!("POST /v3/{path}"), &headers, body);
        assert_eq!(head.status(), 200, "{path}: {body}");
        serde_json::from_str(&body).unwrap()
    }

    pub fn exchange(&mut self, start: &str, headers: &[&str], body: &str) -> (Head, String) {
        self.send(start, headers, body);
        self.response()
    }

    pub fn response(&mut self) -> (Head, String) {
        let head = self.head();
        let body = match head.header("content-length") {
            Some(size) => self.text(size.parse().unwrap()),
            None => std::iter::from_fn(|| self.chunk()).collect(),
        };
        (head, body)
    }

    pub fn head(&mut self) -> Head {
        Head(std::iter::repeat_with(|| self.line()).take_while(|line| !line.is_empty()).collect())
    }

    /// The next chunk, or `None` at the end of the body.
    pub fn chunk(&mut self) -> Option<String> {
        let size = usize::from_str_radix(&self.line(), 16).unwrap();
        let chunk = self.text(size);
        assert_eq!(self.line(), "");
        (0 < size).then_some(chunk)
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        assert!(0 < self.0.read_line(&mut line).unwrap(), "the connection was closed");
        line.trim_end().to_owned()
    }

    fn text(&mut self, size: usize) -> String {
        let mut bytes = vec![0; size];
        self.0.read_exact(&mut bytes).unwrap();
        String::from_utf8(bytes).unwrap()
    }
}

/// An HTTP/2 connection.
pub struct Http2(SendRequest<Bytes>);

impl Http2 {
    pub async fn over(socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Http2 {
        // A stream that is not read must not use up the window of the others.
        let mut builder = h2::client::Builder::new();
        builder.initial_connection_window_size(1 << 30).initial_window_size(1 << 18);
        let (sender, connection) = builder.handshake(socket).await.unwrap();
        tokio::spawn(connection);
        Http2(sender)
    }

    pub async fn connect(address: &str) -> Http2 {
        Http2::over(tokio::net::TcpStream::connect(address).await.unwrap()).await
    }

    /// Sends a request, and waits for the head of its response.
    pub async fn send(
        &self,
        head: http::request::Builder,
        body: impl Into<Bytes>,
    ) -> http::Response<h2::RecvStream> {
        let mut sender = self.0.clone().ready().await.unwrap();
        let (response, mut stream) = sender.send_request(head.body(()).unwrap(), false).unwrap();
        // A refusal may have closed the stream already.
        let _ = stream.send_data(body.into(), true);
        response.await.unwrap()
    }

    /// Calls a unary gRPC method. Returns the size of the response, or the error's code and text.
    pub async fn grpc(
        &self,
        method: &str,
        token: &str,
        request: &impl prost::Message,
    ) -> Result<usize, String> {
        let head = http::Request::post(format!("http://member/etcdserverpb.{method}"));
        let head = head.header("content-type", "application/grpc").header("token", token);
        let size = u32::try_from(request.encoded_len()).unwrap().to_be_bytes();
        let response = self.send(head, [&[0], &size[..], &request.encode_to_vec()].concat()).await;
        let header = |name| Some(response.headers().get(name)?.to_str().unwrap());
        match header("grpc-status").zip(header("grpc-message")) {
            Some((code, text)) => Err(format!("{code} {text}")),
            None => Ok(body_of(response).await.len() - 5),
        }
    }
}

pub async fn body_of(response: http::Response<h2::RecvStream>) -> Vec<u8> {
    let (mut stream, mut body) = (response.into_body(), Vec::new());
    while let Some(data) = stream.data().await {
        let data = data.unwrap();
        stream.flow_control().release_capacity(data.len()).unwrap();
        body.extend_from_slice(&data);
    }
    body
}
