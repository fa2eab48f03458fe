//! Builds the HTTP request `GET /members` and parses its response. The request fetches the member
//! list from a member's peer port.
//!
//! A member without a quorum accepts no clients but still serves this request. The simulated
//! operator (`operator`) sends it after losing the response to a member addition, to learn whether
//! the addition took effect.
//!
//! Source: RFC 9112 sections 3 and 6.

use api::Member;

/// The HTTP request.
pub const REQUEST: &[u8] = b"GET /members HTTP/1.1\r\nHost: member\r\nConnection: close\r\n\r\n";

/// Parses the member list. Returns `None` if the response is incomplete or not a success.
pub fn members_of(response: &[u8]) -> Option<Vec<Member>> {
    let text = std::str::from_utf8(response).ok()?;
    let (head, body) = text.split_once("\r\n\r\n")?;
    if !head.starts_with("HTTP/1.1 200") || body.len() != content_length(head)? {
        return None;
    }
    body.split("{\"id\":").skip(1).map(member_of).collect()
}

fn content_length(head: &str) -> Option<usize> {
    let fields = head.lines().filter_map(|line| line.split_once(':'));
    let mut lengths = fields.filter(|(name, _)| name.eq_ignore_ascii_case("content-length"));
    lengths.next()?.1.trim().parse().ok()
}

/// Parses one member, starting just after the name of its first field.
fn member_of(json: &str) -> Option<Member> {
    let (id, _) = json.split_once(',')?;
    let (_, urls) = json.split_once("\"peerURLs\":[\"")?;
    let (url, _) = urls.split_once('"')?;
    Some(Member {
        id: id.parse().ok()?,
        name: String::new(),
        peer_urls: vec![url.to_string()],
        client_urls: Vec::new(),
        binary_urls: Vec::new(),
        is_learner: json.contains("\"isLearner\":true"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_responses_are_parsed() {
        let body = "[{\"id\":256,\"peerURLs\":[\"http://m0:2380\"],\"name\":\"m0\"},\
                    {\"id\":9,\"peerURLs\":[\"http://m1:2380\"],\"isLearner\":true}]\n";
        let size = body.len();
        let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {size}\r\n\r\n{body}");
        let members = members_of(response.as_bytes()).expect("it is complete");
        let parsed: Vec<_> = members.iter().map(|one| (one.id, one.is_learner)).collect();
        assert_eq!(parsed, [(256, false), (9, true)]);
        assert_eq!(members[1].peer_urls, ["http://m1:2380"]);
        for cut in 0..response.len() {
            assert_eq!(members_of(&response.as_bytes()[..cut]), None, "{cut}");
        }
        let refused = response.replace("200 OK", "404 Not Found");
        assert_eq!(members_of(refused.as_bytes()), None);
    }
}
