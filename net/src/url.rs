//! Parses the URLs of members: `http` and `https` with a host and a port, and `unix` and `unixs`
//! with a socket path.
//!
//! etcd reads these URLs with Go's URL parser and hashes their printed form into member IDs. A
//! parser of the WHATWG standard cannot stand in for it, because it drops default ports, adds a
//! path and rewrites hosts.
//!
//! Invariants:
//! - Every URL that etcd accepts is accepted, except a Unix URL without a path.
//! - A URL prints as it does in etcd, and the printed form parses to the same URL.
//!
//! Source: RFC 3986; etcd's `client/pkg/types/urls.go`.

use std::fmt::{self, Write};

/// A valid URL. It prints in its canonical form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    text: String,
    uses_tls: bool,
    place: Place,
}

/// Where a URL leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// A TCP port.
    Tcp {
        /// A name or an IP address, without brackets. It may be empty.
        host: String,
        /// Decimal digits. As in etcd, there may be none, or too many for a port.
        port: String,
    },
    /// The Unix socket at this path, which may be relative.
    Unix(String),
}

/// Why a text is not a valid URL. Where etcd has a text for the reason, it prints as that text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    /// The scheme is missing or unknown.
    #[error("URL scheme must be http, https, unix, or unixs")]
    Scheme,
    /// A TCP URL lacks its port, or its host or port is malformed.
    #[error("URL address does not have the form \"host:port\"")]
    HostPort,
    /// A TCP URL has a path.
    #[error("URL must not contain a path")]
    Path,
    /// A Unix URL has no path.
    #[error("URL does not name a socket file")]
    NoSocket,
    /// The text has a control character.
    #[error("invalid control character in URL")]
    Control,
}

impl Url {
    /// Parses a URL, ignoring white space around it.
    ///
    /// # Errors
    /// The text is not a valid URL.
    pub fn parse(text: &str) -> Result<Url, UrlError> {
        Url::parse_with_paths(text, &[""])
    }

    /// Like [`Url::parse`], but a TCP URL may end with a slash, which it keeps.
    ///
    /// # Errors
    /// The text is not a valid URL.
    pub fn parse_allowing_slash(text: &str) -> Result<Url, UrlError> {
        Url::parse_with_paths(text, &["", "/"])
    }

    fn parse_with_paths(text: &str, tcp_paths: &[&str]) -> Result<Url, UrlError> {
        let text = text.trim();
        if text.contains(|character: char| character.is_ascii_control()) {
            return Err(UrlError::Control);
        }
        let (scheme, rest) = text.split_once(':').ok_or(UrlError::Scheme)?;
        let scheme = scheme.to_ascii_lowercase();
        // A query and a fragment have no effect, but they stay in the text.
        let (address, suffix) = rest.split_at(rest.find(['?', '#']).unwrap_or(rest.len()));
        let place = match scheme.as_str() {
            "http" | "https" => tcp_place(address, tcp_paths)?,
            "unix" | "unixs" => match address.strip_prefix("//").unwrap_or(address) {
                "" => return Err(UrlError::NoSocket),
                path => Place::Unix(unescape(path)),
            },
            _ => return Err(UrlError::Scheme),
        };
        // Go prints a path without a leading slash (`unix:name`) as it was written.
        let address = if address.starts_with('/') { escape(address) } else { address.to_owned() };
        let suffix = match suffix.split_once('#') {
            Some((query, "")) => query.to_owned(),
            Some((query, fragment)) => format!("{query}#{}", escape(fragment)),
            None => suffix.to_owned(),
        };
        let uses_tls = matches!(scheme.as_str(), "https" | "unixs");
        Ok(Url { text: format!("{scheme}:{address}{suffix}"), uses_tls, place })
    }

    /// Whether the scheme is `https` or `unixs`.
    pub fn uses_tls(&self) -> bool {
        self.uses_tls
    }

    /// Where the URL leads.
    pub fn place(&self) -> &Place {
        &self.place
    }

    /// The name that the server's certificate must have. As in etcd's client, that of a Unix socket
    /// is its file name, less any `:port`.
    pub fn server_name(&self) -> &str {
        match &self.place {
            // An IPv6 zone means nothing to the server.
            Place::Tcp { host, .. } => host.split_once('%').map_or(host, |(address, _)| address),
            Place::Unix(path) => {
                let file = path.rsplit_once('/').map_or(path.as_str(), |(_, file)| file);
                split_port(file).map_or(file, |(host, _)| host)
            }
        }
    }

    /// The value for an HTTP `Host` header. It never holds credentials.
    pub fn authority(&self) -> String {
        let host = escape(self.server_name());
        match &self.place {
            Place::Tcp { port, .. } if host.contains(':') => format!("[{host}]:{port}"),
            Place::Tcp { port, .. } => format!("{host}:{port}"),
            Place::Unix(_) => "localhost".to_owned(),
        }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Parses `//user:password@host:port`. The credentials are optional and have no effect.
fn tcp_place(address: &str, paths: &[&str]) -> Result<Place, UrlError> {
    let rest = address.strip_prefix("//").ok_or(UrlError::HostPort)?;
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let host_port = authority.rsplit_once('@').map_or(authority, |(_, host_port)| host_port);
    let (host, port) = split_port(host_port).ok_or(UrlError::HostPort)?;
    if host.contains([' ', '[', ']']) {
        return Err(UrlError::HostPort);
    }
    if !paths.contains(&path) {
        return Err(UrlError::Path);
    }
    Ok(Place::Tcp { host: unescape(host), port: port.to_owned() })
}

/// Splits `host:port` or `[host]:port`.
fn split_port(text: &str) -> Option<(&str, &str)> {
    let (host, port) = text.rsplit_once(':')?;
    let bare = host.strip_prefix('[').and_then(|inner| inner.strip_suffix(']'));
    port.bytes().all(|byte| byte.is_ascii_digit()).then_some((bare.unwrap_or(host), port))
}

/// Decodes percent escapes. A text whose escapes are malformed or not UTF-8 is taken literally.
fn unescape(text: &str) -> String {
    let decode = || {
        let mut parts = text.split('%');
        let mut bytes = parts.next()?.as_bytes().to_vec();
        for part in parts {
            let (digits, rest) = part.split_at_checked(2).filter(|_| !part.starts_with('+'))?;
            bytes.push(u8::from_str_radix(digits, 16).ok()?);
            bytes.extend_from_slice(rest.as_bytes());
        }
        String::from_utf8(bytes).ok()
    };
    decode().unwrap_or_else(|| text.to_owned())
}

/// Percent-encodes the bytes that a URL cannot hold. Existing escapes are kept.
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_graphic() && !b"\"#<>\\^`{|}".contains(&byte) {
            escaped.push(char::from(byte));
        } else {
            write!(escaped, "%{byte:02X}").expect("a String grows as it is written to");
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tcp(host: &str, port: &str) -> Place {
        Place::Tcp { host: host.to_owned(), port: port.to_owned() }
    }

    fn unix(path: &str) -> Place {
        Place::Unix(path.to_owned())
    }

    #[test]
    fn etcds_spellings_parse_and_print_as_in_etcd() {
        for (text, printed, place) in [
            ("http://a:1", "http://a:1", tcp("a", "1")),
            (" HTTPS://A.b:0443\t", "https://A.b:0443", tcp("A.b", "0443")),
            ("http://:1", "http://:1", tcp("", "1")),
            ("http://a:", "http://a:", tcp("a", "")),
            ("http://a:99999", "http://a:99999", tcp("a", "99999")),
            ("http://a_b:1?x=/y#z z", "http://a_b:1?x=/y#z%20z", tcp("a_b", "1")),
            ("http://a:1?#", "http://a:1?", tcp("a", "1")),
            ("http://u:p@a:1", "http://u:p@a:1", tcp("a", "1")),
            ("http://[::1]:1", "http://[::1]:1", tcp("::1", "1")),
            ("http://[fe80::1%25e0]:1", "http://[fe80::1%25e0]:1", tcp("fe80::1%e0", "1")),
            ("http://é:1", "http://%C3%A9:1", tcp("é", "1")),
            ("unix://localhost:1", "unix://localhost:1", unix("localhost:1")),
            ("UnixS:///run/a b", "unixs:///run/a%20b", unix("/run/a b")),
            ("unix:/run/a", "unix:/run/a", unix("/run/a")),
            ("unix:a.sock", "unix:a.sock", unix("a.sock")),
            ("unix://./a/b?c", "unix://./a/b?c", unix("./a/b")),
            ("unix:///100%", "unix:///100%", unix("/100%")),
        ] {
            let url = Url::parse(text).unwrap();
            assert_eq!((url.to_string().as_str(), url.place()), (printed, &place));
            assert_eq!(Url::parse(printed), Ok(url));
        }
    }

    #[test]
    fn invalid_urls_are_refused_with_the_reason() {
        for (error, texts) in [
            (UrlError::Scheme, &["", "a", "a:1", "127.0.0.1:1", "ftp://a:1"][..]),
            (UrlError::HostPort, &["http://", "http://a", "http:a:1", "http://a:b", "http://a:-1"]),
            (UrlError::HostPort, &["http://[::1]", "http://[::1:1", "http://a b:1"]),
            (UrlError::HostPort, &["http://u:1@a", "http://a/b:1"]),
            (UrlError::Path, &["http://a:1/", "https://a:1/b"]),
            (UrlError::NoSocket, &["unix:", "unixs://", "unix://?a"]),
            (UrlError::Control, &["http://a\n:1", "unix:///a\0b"]),
        ] {
            for text in texts {
                assert_eq!(Url::parse(text), Err(error), "{text:?}");
            }
        }
        assert_eq!(Url::parse_allowing_slash("http://a:1/").unwrap().to_string(), "http://a:1/");
        assert_eq!(Url::parse_allowing_slash("http://a:1//"), Err(UrlError::Path));
    }

    #[test]
    fn the_server_name_and_the_authority_come_from_the_host_or_the_file() {
        for (text, name, authority) in [
            ("https://u:p@a:1", "a", "a:1"),
            ("https://[fe80::1%25e0]:1", "fe80::1", "[fe80::1]:1"),
            ("https://a%0D%0Ab:1", "a\r\nb", "a%0D%0Ab:1"),
            ("unixs://127.0.0.1:0", "127.0.0.1", "localhost"),
            ("unixs:///run/m1.sock", "m1.sock", "localhost"),
        ] {
            let url = Url::parse(text).unwrap();
            assert!(url.uses_tls());
            assert_eq!((url.server_name(), url.authority().as_str()), (name, authority));
        }
    }
}
