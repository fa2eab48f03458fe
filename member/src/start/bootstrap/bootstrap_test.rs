//! Tests bootstrapping and joining a cluster against fake peers, which are threads that serve `GET
//! /members`.

use std::io::{self, Read, Write};
use std::net::TcpListener;
use std::thread::JoinHandle;

use super::join::{join, match_members};
use super::*;
use crate::config::{Invocation, read};

/// Starts a peer that sends this response to each of `requests` connections. Returns its URL.
fn fake_member(response: String, requests: usize) -> (String, JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    (url, respond(listener, response, requests))
}

fn respond(listener: TcpListener, response: String, requests: usize) -> JoinHandle<()> {
    std::thread::spawn(move || {
        for _ in 0..requests {
            let (mut stream, _) = listener.accept().unwrap();
            let mut request = Vec::new();
            let mut byte = [0];
            while !request.ends_with(b"\r\n\r\n") {
                stream.read_exact(&mut byte).unwrap();
                request.push(byte[0]);
            }
            assert!(request.starts_with(b"GET /members HTTP/1.1\r\n"));
            // Send the response in two pieces, as a network may deliver it.
            let (head, tail) = response.as_bytes().split_at(response.len() / 2);
            stream.write_all(head).unwrap();
            stream.flush().unwrap();
            stream.write_all(tail).unwrap();
        }
    })
}

fn http_response(json: &str) -> String {
    format!(
        "HTTP/1.1 200 OK\r\nX-Corestone-Epoch: 0\r\nX-Etcd-Cluster-Id: \
         536f0188ef2075ac\r\nContent-Length: {}\r\n\r\n{json}",
        json.len()
    )
}

fn settings(flags: &[&str]) -> Settings {
    let flags: Vec<_> = flags.iter().map(|flag| (*flag).to_owned()).collect();
    match read(&flags, &[]).unwrap() {
        Invocation::Run(values) => Settings::check(values).unwrap(),
        other => panic!("unexpected {other:?}"),
    }
}

fn logger() -> Logger {
    Logger::start("error", true, &["stderr".to_owned()]).unwrap()
}

const B: &str = "http://127.0.0.1:33390";

/// Returns a URL on which nothing listens.
fn unused_url() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    format!("http://{}", listener.local_addr().unwrap())
}

fn joining(cluster: &str) -> Settings {
    let cluster = format!("--initial-cluster={cluster}");
    settings(&["--name=b", &cluster, "--initial-cluster-state=existing"])
}

#[test]
fn default_flags_bootstrap_etcds_default_cluster() {
    let identity = create_identity(&settings(&[]), 2, &logger()).unwrap();
    assert_eq!(format!("{:x}", identity.member_id), "8e9e05c52164694d");
    assert_eq!(format!("{:x}", identity.cluster_id), "cdf818194e3a8c32");
    assert_eq!((identity.epoch, identity.cores), (0, 2));
    let Some(StoredOrigin::Founder(members)) = identity.birth else {
        panic!("not an initial member")
    };
    assert_eq!(members.len(), 1);
    assert_eq!(members[0].name, "default");
    assert_eq!(members[0].peer_urls, ["http://localhost:2380"]);
}

#[test]
fn initial_members_agree_on_ids_without_contact() {
    let (a, c) = (unused_url(), unused_url());
    let cluster = format!("--initial-cluster=a={a},b={B},c={c}");
    let of = |name: &str, url: &str| {
        let flags = [format!("--name={name}"), format!("--initial-advertise-peer-urls={url}")];
        create_identity(&settings(&[&flags[0], &flags[1], &cluster]), 1, &logger()).unwrap()
    };
    let (one, other) = (of("a", &a), of("b", B));
    assert_eq!(one.cluster_id, other.cluster_id);
    assert_eq!(one.birth, other.birth);
    assert_ne!(one.member_id, other.member_id);
    assert_ne!(one.birth_id, other.birth_id, "each data directory has its own ID");
}

#[test]
fn a_new_member_checks_peer_addresses_only_if_its_cluster_does() {
    assert!(create_identity(&settings(&[]), 1, &logger()).unwrap().checks_peer_addresses);
    for state in ["new", "existing"] {
        for header in ["", "X-Corestone-Peer-Address-Check: true\r\n"] {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let a = format!("http://{}", listener.local_addr().unwrap());
            let mut ids =
                [&a, B].map(|url| crate::config::member_id(&[url.to_owned()], "etcd-cluster"));
            let json = format!(
                r#"[{{"id":{},"peerURLs":["{a}"]}},{{"id":{},"peerURLs":["{B}"]}}]"#,
                ids[0], ids[1]
            );
            ids.sort_unstable();
            let response = http_response(&json)
                .replace("536f0188ef2075ac\r\n", &format!("{:x}\r\n{header}", cluster_id(&ids)));
            let thread = respond(listener, response, 1);
            let flags = [
                format!("--initial-cluster=a={a},b={B}"),
                format!("--initial-advertise-peer-urls={B}"),
                format!("--initial-cluster-state={state}"),
            ];
            let settings = settings(&["--name=b", &flags[0], &flags[1], &flags[2]]);
            let identity = create_identity(&settings, 1, &logger()).unwrap();
            assert_eq!(identity.checks_peer_addresses, !header.is_empty(), "{state}");
            thread.join().unwrap();
        }
    }
}

#[test]
fn a_member_that_has_already_run_cannot_bootstrap_again() {
    let own_id = crate::config::member_id(&[B.to_owned()], "etcd-cluster");
    for (client_urls, is_refused) in [("[\"http://127.0.0.1:1\"]", true), ("[]", false)] {
        let json = format!("[{{\"id\":{own_id},\"name\":\"b\",\"clientURLs\":{client_urls}}}]");
        let (a, thread) = fake_member(http_response(&json), 1);
        let cluster = format!("--initial-cluster=a={a},b={B}");
        let advertised = format!("--initial-advertise-peer-urls={B}");
        let created =
            create_identity(&settings(&["--name=b", &advertised, &cluster]), 1, &logger());
        assert_eq!(created.is_err(), is_refused);
        if let Err(error) = created {
            let text = format!("member {own_id:x} has already been bootstrapped");
            assert!(error.to_string().contains(&text), "{error}");
        }
        thread.join().unwrap();
    }
}

#[test]
fn a_joining_member_takes_the_id_its_cluster_assigned() {
    let down = unused_url();
    let json = |a: &str| {
        format!(
            "[{{\"id\":6662698563040693991,\"peerURLs\":[\"{a}\"],\"name\":\"a\",\
             \"clientURLs\":[\"http://127.0.0.1:33379\"]}},{{\"id\":10464154583729285469,\
             \"peerURLs\":[\"{B}\"],\"isLearner\":true}},{{\"id\":7,\"peerURLs\":[\"{down}\"]}}]"
        )
    };
    // The response contains member a's URL, so choose that before the fake peer starts.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let a = format!("http://{}", listener.local_addr().unwrap());
    drop(listener);
    let (b, thread) = fake_member(http_response(&json(&a)), 1);
    // The joining member lists all three members.
    let joiner = joining(&format!("a={a},b={B},c={down}"));
    let mut cluster = joiner.initial_cluster().unwrap();
    assert_eq!(cluster.count(), 3);
    // The fake peer listens on a different URL than the one it advertises.
    let remote = fetch(&b, FETCH_WAIT_MAX, None).unwrap();
    thread.join().unwrap();
    let (own_id, others) = match_members("b", &cluster, &remote).unwrap();
    assert_eq!(format!("{own_id:x}"), "9138252705f5a95d");
    let names: Vec<_> = others.iter().map(|member| (member.id, &member.name[..])).collect();
    assert_eq!(names, [(7, "c"), (6662698563040693991, "a")]);
    assert_eq!(format!("{:x}", remote.id), "536f0188ef2075ac");
    assert!(remote.members[1].is_learner);

    // Member lists that etcd rejects as different are rejected here too.
    cluster = InitialCluster::parse(&format!("a={a},b={B}")).unwrap();
    let text = match_members("b", &cluster, &remote).unwrap_err().text;
    assert!(text.contains("member count is unequal"), "{text}");
    cluster = InitialCluster::parse(&format!("a={a},b=http://127.0.0.1:1,c={down}")).unwrap();
    let text = match_members("b", &cluster, &remote).unwrap_err().text;
    let part = "PeerURLs: no match found for existing member (9138252705f5a95d, \
                [http://127.0.0.1:33390])";
    assert!(text.contains(part), "{text}");
}

/// A complete join, through a peer that listens on the URL it advertises.
#[test]
fn a_joining_member_retries_and_records_its_peers() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let a = format!("http://{}", listener.local_addr().unwrap());
    let json = format!(
        "[{{\"id\":5,\"peerURLs\":[\"{a}\"],\"name\":\"a\",\"clientURLs\":[\"http://x:1\"]}},\
         {{\"id\":9,\"peerURLs\":[\"{B}\"]}}]"
    );
    let thread = std::thread::spawn(move || {
        // Drop the first connection and respond on the second.
        drop(listener.accept().unwrap());
        let (mut stream, _) = listener.accept().unwrap();
        stream.write_all(http_response(&json).as_bytes()).unwrap();
        let mut request = [0; 512];
        assert!(0 < stream.read(&mut request).unwrap());
    });
    let identity = create_identity(&joining(&format!("a={a},b={B}")), 1, &logger()).unwrap();
    thread.join().unwrap();
    assert_eq!((identity.cluster_id, identity.member_id), (0x536f_0188_ef20_75ac, 9));
    let known = KnownMember { id: 5, name: "a".to_owned(), peer_urls: vec![a] };
    assert_eq!(identity.birth, Some(StoredOrigin::Joiner(vec![known])));
}

#[test]
fn joining_without_a_response_fails_with_etcds_message() {
    let wait = Duration::from_millis(1);
    let text = "cannot fetch cluster info from peer urls: could not retrieve cluster information \
                from the given URLs";
    for cluster in [format!("a={},b={B}", unused_url()), format!("b={B}")] {
        let settings = joining(&cluster);
        let cluster = settings.initial_cluster().unwrap();
        let error = join(("b", &cluster), None, wait, &logger()).unwrap_err();
        assert_eq!(error.to_string(), text);
    }
}

/// Another program may have taken the address of a member that is down.
#[test]
fn a_wrong_server_ends_a_join_only_if_the_cluster_does_not_list_its_url() {
    for is_listed in [true, false] {
        let (other, other_thread) = fake_member("SSH-2.0\r\n\r\n".to_owned(), 1);
        let listed = if is_listed { other.clone() } else { unused_url() };
        let json = format!(r#"[{{"id":1,"peerURLs":["{listed}"]}}]"#);
        let (a, thread) = fake_member(http_response(&json), 1);
        let cluster = InitialCluster::parse(&format!("a={a},b={B},c={other}")).unwrap();
        let error = join(("b", &cluster), None, Duration::ZERO, &logger()).unwrap_err().to_string();
        let part = if is_listed { "member count is unequal" } else { "it is not a peer port" };
        assert!(error.contains(part), "{error}");
        [thread, other_thread].into_iter().for_each(|thread| thread.join().unwrap());
    }
}

#[test]
fn invalid_responses_are_errors() {
    let long = format!("HTTP/1.1 200 OK\r\nx: {}", "x".repeat(2 << 20));
    for (bytes, part) in [
        ("HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n", "404 Not Found"),
        (&http_response("").replace("Content-Length", "Other"), "length"),
        (&http_response("").replace("Length: 0", "Length: 99999999999"), "length"),
        (&http_response("[]").replace("X-Corestone-Epoch", "Other"), "etcd cluster"),
        ("\x15\x03\x03\0\x02\x022", "requires TLS"),
        ("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n[]", "cluster ID"),
        ("SSH-2.0-OpenSSH_9.6\r\n\r\n", "SSH-2.0"),
        ("\u{fffd}\r\n\r\n", "not HTTP/1"),
        ("HTTP/1.\r\n\r\n", "not HTTP/1"),
        (&http_response("[").replace("Length: 1", "Length: 10"), "end of file"),
        ("", "end of file"),
        (&long, "too long"),
        (&http_response("{}"), "not a member list"),
        (&http_response("[{\"id\":1},{\"id\":1}]"), "twice"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let bytes = bytes.to_owned();
        let thread = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut request = [0; 512];
            assert!(0 < stream.read(&mut request).unwrap());
            // The client may close the connection before it has read everything.
            let _ = stream.write_all(bytes.as_bytes());
        });
        let error = fetch(&url, Duration::from_secs(20), None).unwrap_err().to_string();
        assert!(error.contains(part), "{part}: {error}");
        thread.join().unwrap();
    }
}

#[test]
fn a_silent_peer_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let error = fetch(&url, Duration::from_millis(20), None).unwrap_err();
    assert!(matches!(&error, FetchError::Io(e) if e.kind() == io::ErrorKind::TimedOut));
}

#[test]
fn a_stalled_tls_handshake_times_out() {
    // A proxy in front of a member that has not started behaves like this.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    let flags = ["--peer-auto-tls", "--listen-peer-urls=https://127.0.0.1:2380"];
    let tls = settings(&flags).peer_tls.unwrap().load_for_dialing().unwrap();
    let error = fetch(&url, Duration::from_millis(20), Some(&tls)).unwrap_err();
    assert!(matches!(&error, FetchError::Io(e) if e.kind() == io::ErrorKind::TimedOut), "{error}");
}
