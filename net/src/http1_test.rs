//! Tests the HTTP/1.1 server: each kind of body framing, input split at any byte, limits, timeouts
//! and error statuses.

use api::random::Random;

use super::*;

/// Feeds `bytes` in pieces of `piece_bytes` and responds to each request with a summary of it.
fn serve(bytes: &[u8], piece_bytes: usize) -> (Vec<String>, String, bool) {
    let mut server = Http1::new();
    let (mut requests, mut output) = (Vec::new(), Vec::new());
    for piece in bytes.chunks(piece_bytes) {
        server.feed(piece);
        while let Some(request) = server.next_request() {
            let body = String::from_utf8_lossy(request.body);
            let line = format!(
                "{} {} {} {} [{body}]",
                request.verb, request.path, request.query, request.authorization
            );
            server.respond(200, "text/plain", line.as_bytes());
            requests.push(line);
        }
        output.append(server.output());
    }
    (requests, String::from_utf8(output).unwrap(), server.is_finished())
}

#[track_caller]
fn check(bytes: &str, expected: &[&str]) {
    for piece_bytes in [1, 2, 3, 7, 100, bytes.len().max(1)] {
        let (requests, _, is_finished) = serve(bytes.as_bytes(), piece_bytes);
        assert_eq!(requests, expected);
        assert!(!is_finished);
    }
}

#[track_caller]
fn check_refused(bytes: &str, status: u16) {
    for piece_bytes in [1, bytes.len()] {
        let (_, output, is_finished) = serve(bytes.as_bytes(), piece_bytes);
        let line = format!("HTTP/1.1 {status} ");
        assert!(output.contains(&line), "{status}: {output}");
        assert!(output.contains("Connection: close\r\n"));
        assert!(is_finished);
    }
}

#[test]
fn sniff_distinguishes_the_preface_from_request_lines() {
    assert_eq!(sniff(b""), Protocol::NeedMore);
    assert_eq!(sniff(b"PRI * HT"), Protocol::NeedMore);
    assert_eq!(sniff(PREFACE), Protocol::Http2);
    assert_eq!(sniff(b"PRI /x HTTP/1.1\r\n"), Protocol::Http1);
    assert_eq!(sniff(b"GET"), Protocol::NeedMore);
    assert_eq!(sniff(b"GET / HTTP/1.1\r\n"), Protocol::Http1);
    assert_eq!(sniff(b"\x16\x03\x01"), Protocol::Unknown);
    assert_eq!(sniff(b"get / HTTP/1.1"), Protocol::Unknown);
    assert_eq!(sniff(b" /"), Protocol::Unknown);
    assert_eq!(sniff(&[b'A'; 17]), Protocol::Unknown);
}

#[test]
fn requests_are_served_in_order_however_the_input_is_split() {
    check("GET /version HTTP/1.1\r\nHost: x\r\n\r\n", &["GET /version   []"]);
    check(
        "\r\nGET /a?b=c&d HTTP/1.1\r\nhost: x\r\n\r\nPOST /p HTTP/1.1\r\nHost: x\r\n\
         Authorization: tok\r\nContent-Length: 5\r\n\r\nhelloGET http://x/last HTTP/1.1\r\n\
         Host: x\r\n\r\n",
        &["GET /a b=c&d  []", "POST /p  tok [hello]", "GET /last   []"],
    );
    check(
        "POST /c HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n\
         3\r\nabc\r\n0a;x=y\r\n0123456789\r\n0\r\nTrailer: x\r\n\r\nGET /d HTTP/1.1\r\n\
         Host: x\r\n\r\n",
        &["POST /c   [abc0123456789]", "GET /d   []"],
    );
}

#[test]
fn responses_have_a_content_length() {
    let (_, output, _) = serve(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", 100);
    let expected = "HTTP/1.1 200 OK\r\nContent-Length: 10\r\nContent-Type: text/plain\r\n\r\n\
                    GET /   []";
    assert_eq!(output, expected);
    let (_, output, _) = serve(b"HEAD / HTTP/1.1\r\nHost: x\r\n\r\n", 100);
    assert!(output.contains("Content-Length: 11\r\n") && output.ends_with("\r\n\r\n"));
}

#[test]
fn connections_close_on_request() {
    let (_, output, is_finished) = serve(b"GET / HTTP/1.0\r\n\r\n", 100);
    assert!(is_finished && output.contains("Connection: close\r\n"));
    let (_, output, is_finished) = serve(b"GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n", 100);
    assert!(!is_finished && output.contains("Connection: keep-alive\r\n"));
    let close = b"GET / HTTP/1.1\r\nHost: x\r\nConnection: foo, Close\r\n\r\nGET / HTTP/1.1\r\n";
    let (requests, _, is_finished) = serve(close, 100);
    assert!(is_finished && requests.len() == 1);
}

#[test]
fn a_query_is_never_the_path() {
    check(
        "POST /health?u=://a/v3/kv/range HTTP/1.1\r\nHost: x\r\n\r\n",
        &["POST /health u=://a/v3/kv/range  []"],
    );
    check("GET /a://b/c HTTP/1.1\r\nHost: x\r\n\r\n", &["GET /a://b/c   []"]);
    check("GET http://x?u=/v3 HTTP/1.1\r\nHost: x\r\n\r\n", &["GET / u=/v3  []"]);
    check("GET http://x/a?b=c://d/e HTTP/1.1\r\nHost: x\r\n\r\n", &["GET /a b=c://d/e  []"]);
}

#[test]
fn a_list_may_have_several_lines() {
    let get = "GET /a HTTP/1.1\r\nHost: x\r\nConnection: upgrade\r\n";
    check(&format!("{get}Connection: keep-alive\r\n\r\n"), &["GET /a   []"]);
    let (requests, _, is_finished) =
        serve(format!("{get}Connection: foo, close\r\n\r\n").as_bytes(), 100);
    assert!(is_finished && requests.len() == 1);
}

#[test]
fn the_configured_body_limit_is_enforced() {
    let server = || {
        let mut server = Http1::new();
        let refusal = (400, b"{\"code\":3}".to_vec());
        server.set_body_limit(BodyLimit { size_bytes_max: 3 << 20, refusal });
        server
    };
    let post = "POST / HTTP/1.1\r\nHost: x\r\n";
    let mut large = server();
    large.feed(format!("{post}Content-Length: {}\r\n\r\n", 3 << 20).as_bytes());
    large.feed(&vec![b'x'; 3 << 20]);
    assert_eq!(large.next_request().unwrap().body.len(), 3 << 20);
    for framing in ["Content-Length: 3145729", "Transfer-Encoding: chunked\r\n\r\n300001"] {
        let mut larger = server();
        larger.feed(format!("{post}{framing}\r\n\r\n").as_bytes());
        let output = String::from_utf8(std::mem::take(larger.output())).unwrap();
        assert!(output.starts_with("HTTP/1.1 400 ") && output.ends_with("\r\n\r\n{\"code\":3}"));
        assert!(larger.is_finished());
    }
}

#[test]
fn a_delayed_response_holds_up_the_next_request() {
    let mut server = Http1::new();
    server.feed(b"GET /1 HTTP/1.1\r\nHost: x\r\n\r\nGET /2 HTTP/1.1\r\nHost: x\r\n\r\n");
    assert_eq!(server.next_request().unwrap().path, "/1");
    assert_eq!(server.next_request(), None);
    server.respond(200, "", b"one");
    assert_eq!(server.next_request().unwrap().path, "/2");
    server.drain();
    server.respond(404, "", b"");
    assert!(server.is_finished());
}

#[test]
fn chunks_that_are_not_sent_leave_no_state() {
    let mut server = Http1::new();
    server.feed(b"HEAD / HTTP/1.1\r\nHost: x\r\n\r\nGET / HTTP/1.1\r\nHost: x\r\n\r\n");
    for ending in ["text/plain\r\n\r\n", "\r\n2\r\nab\r\n2\r\nab\r\n0\r\n\r\n"] {
        server.next_request().unwrap();
        server.begin_chunks(200, "text/plain");
        for _ in 0..2 {
            server.begin_chunk(2);
            server.send_piece(b"a", false);
            server.send_piece(b"b", true);
        }
        server.end_chunks();
        let output = String::from_utf8(std::mem::take(server.output())).unwrap();
        assert!(output.ends_with(ending), "{output}");
    }
}

#[test]
fn chunked_responses() {
    let mut server = Http1::new();
    server.feed(b"POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}");
    assert_eq!(server.next_request().unwrap().body, b"{}");
    server.begin_chunks(200, "application/json");
    server.send_piece(b"{\"a\":1}\n", true);
    server.send_piece(b"", true);
    server.end_chunks();
    let output = String::from_utf8(std::mem::take(server.output())).unwrap();
    assert!(output.contains("Transfer-Encoding: chunked\r\n"));
    assert!(output.ends_with("\r\n\r\n8\r\n{\"a\":1}\n\r\n0\r\n\r\n"));
    assert!(!server.is_finished());
}

#[test]
fn expect_continue_gets_one_interim_response() {
    let mut server = Http1::new();
    server.feed(b"POST / HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 3\r\n\r\n");
    assert_eq!(std::mem::take(server.output()), b"HTTP/1.1 100 Continue\r\n\r\n");
    server.feed(b"abc");
    assert_eq!(server.next_request().unwrap().body, b"abc");
    assert!(server.output().is_empty());
}

#[test]
fn every_limit_and_syntax_error_has_its_status() {
    let long = format!("GET /{} HTTP/1.1\r\n", "x".repeat(HEAD_SIZE_BYTES_MAX));
    check_refused(&long, 431);
    let fields = "a: b\r\n".repeat(HEAD_FIELDS_MAX + 1);
    check_refused(&format!("GET / HTTP/1.1\r\nHost: x\r\n{fields}\r\n"), 431);
    let post = "POST / HTTP/1.1\r\nHost: x\r\n";
    check_refused(&format!("{post}Content-Length: {}\r\n\r\n", BODY_SIZE_BYTES_MAX + 1), 413);
    check_refused(&format!("{post}Content-Length: 99999999999999999999999\r\n\r\n"), 413);
    check_refused(&format!("{post}Transfer-Encoding: chunked\r\n\r\nffffffff\r\n"), 413);
    check_refused(&format!("{post}Transfer-Encoding: chunked\r\n\r\nxyz\r\n"), 400);
    check_refused(&format!("{post}Transfer-Encoding: chunked\r\n\r\n1\r\nabc"), 400);
    check_refused(&format!("{post}Transfer-Encoding: gzip\r\n\r\n"), 501);
    check_refused(&format!("{post}Content-Length: -1\r\n\r\n"), 400);
    check_refused(&format!("{post}Content-Length: 1\r\nContent-Length: 1\r\n\r\n"), 400);
    let both = format!("{post}Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n");
    check_refused(&both, 400);
    check_refused("GET / HTTP/1.1\r\n\r\n", 400);
    check_refused("GET / HTTP/3.0\r\n\r\n", 505);
    check_refused("G\u{1}T / HTTP/1.1\r\n\r\n", 400);
}

#[test]
fn a_large_head_is_parsed_once_it_is_complete() {
    let long = "x".repeat(HEAD_SIZE_BYTES_MAX / 2);
    let request =
        format!("GET / HTTP/1.1\r\nHost: x\r\nCookie: {long}\r\nAuthorization: t\r\n\r\n");
    check(&format!("{request}{request}"), &["GET /  t []"; 2]);
    // Lines may end without a carriage return.
    let bare = request.replace("\r\n", "\n");
    check(&format!("{bare}{request}{bare}"), &["GET /  t []"; 3]);
}

#[test]
fn the_gateway_token_header_is_accepted() {
    let head = "GET / HTTP/1.1\r\nHost: x\r\n";
    check(&format!("{head}Grpc-Metadata-Token: t\r\n\r\n"), &["GET /  t []"]);
    let both = format!("{head}Authorization: a\r\ngrpc-metadata-token: t\r\n\r\n");
    check(&both, &["GET /  t []"]);
}

#[test]
fn total_trailer_size_is_limited() {
    let post = "POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n";
    let lines = "a:\r\n".repeat(HEAD_SIZE_BYTES_MAX / 4 - 1);
    check(&format!("{post}{lines}\r\n"), &["POST /   []"]);
    check_refused(&format!("{post}{lines}a:\r\n\r\n"), 431);
}

#[test]
fn small_pieces_are_read_without_moving_what_follows() {
    let post = "POST / HTTP/1.1\r\nHost: x\r\n";
    let pieces = "1\r\na\r\n".repeat(1000);
    let trailers = "a:\r\n".repeat(1000);
    let first = format!("{post}Transfer-Encoding: chunked\r\n\r\n{pieces}0\r\n{trailers}\r\n");
    let size_bytes = 2 * first.len();
    let all =
        format!("{first}{post}Content-Length: {size_bytes}\r\n\r\n{}", "b".repeat(size_bytes));
    let mut server = Http1::new();
    server.feed(all.as_bytes());
    assert_eq!(server.input.len(), all.len(), "two thousand pieces were cut off");
    assert_eq!(server.next_request().unwrap().body, "a".repeat(1000).as_bytes());
    server.respond(200, "", b"");
    assert_eq!(server.next_request().unwrap().body.len(), size_bytes);
    assert!(server.input.is_empty());
}

#[test]
fn an_incomplete_request_times_out() {
    let mut server = Http1::new();
    server.tick(1000);
    server.tick(1_000_000);
    assert!(!server.is_finished(), "an idle connection may stay");
    server.feed(b"GET / HT");
    server.tick(1_000_000);
    server.tick(1_000_000 + REQUEST_MS_MAX - 1);
    assert!(!server.is_finished());
    server.tick(1_000_000 + REQUEST_MS_MAX);
    assert!(server.is_finished());
}

#[test]
fn pipelined_requests_cause_backpressure() {
    let mut server = Http1::new();
    let request = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n";
    server.feed(request);
    assert!(server.next_request().is_some());
    while server.wants_input() {
        server.feed(&request.repeat(100));
    }
    server.respond(200, "", b"");
    let mut served = 1;
    while server.next_request().is_some() {
        server.respond(200, "", b"");
        served += 1;
    }
    assert_eq!(served % 100, 1, "all of them");
}

/// Feeds random sequences of HTTP fragments.
#[test]
fn garbage_never_panics() {
    let words: [&[u8]; 12] = [
        b"GET / HTTP/1.1\r\n",
        b"Host: x\r\n",
        b"\r\n",
        b"Content-Length: 4\r\n",
        b"POST ",
        b"5\r\n",
        b"Transfer-Encoding: chunked\r\n",
        b"0\r\n",
        b"HTTP/1.0",
        b"\x00\xff",
        b"abcd",
        b": ",
    ];
    let mut random = Random::new(1);
    for _ in 0..3000 {
        let mut server = Http1::new();
        for _ in 0..30 {
            server.feed(words[random.below(words.len() as u64) as usize]);
            if server.next_request().is_some() {
                server.respond(200, "", b"x");
            }
        }
    }
}
