//! Binds one socket to a listen address, as Go's `net.Listen` does.
//!
//! Invariants:
//! - A wildcard address, IPv4 or IPv6, accepts both families if the host has both.
//! - A bound TCP port is exclusive from the start, unless `SO_REUSEPORT` is requested.
//! - A Unix socket replaces an abandoned socket file at its path, but never one that is in use or
//!   any other kind of file. Its file is removed when the socket is dropped.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use socket2::{Domain, SockAddr, Socket, Type};

use super::lobby::Lobby;
use crate::config::url::ListenAddress;

/// A bound, non-blocking socket. It refuses connections until [`BoundSocket::listen`].
#[derive(Debug)]
pub struct BoundSocket {
    socket: Socket,
    address: ListenAddress,
    /// Why a wildcard address accepts only IPv4.
    ipv6_error: Option<io::Error>,
    lobby: Option<Lobby>,
    _file: Option<SocketFile>,
}

impl BoundSocket {
    /// Binds `address`. `reuse_port` sets `SO_REUSEPORT` on a TCP socket.
    pub fn bind(address: &ListenAddress, reuse_port: bool) -> io::Result<BoundSocket> {
        let (socket, ipv6_error, file) = match address {
            ListenAddress::Tcp(target)
            | ListenAddress::Tls(target)
            | ListenAddress::Either(target) => {
                let (socket, ipv6_error) = bind_families(*target, |at| bind_tcp(at, reuse_port))?;
                (socket, ipv6_error, None)
            }
            ListenAddress::Unix(path, _) => {
                let (socket, file) = bind_unix(path)?;
                (socket, None, Some(file))
            }
        };
        socket.set_nonblocking(true)?;
        Ok(BoundSocket { socket, address: address.clone(), ipv6_error, lobby: None, _file: file })
    }

    /// Makes the kernel complete and queue connections. Calling it again changes nothing.
    pub fn listen(&self) -> io::Result<()> {
        if self.is_tcp() {
            // `reserve_port` cleared this option. Restore it, so that the next run can bind the
            // port.
            self.socket.set_reuse_address(true)?;
        }
        self.socket.listen(BACKLOG)
    }

    /// Listens, and lets a [lobby](super::lobby) attend the socket if one can be started.
    pub fn listen_with_lobby(&mut self) -> io::Result<()> {
        self.listen()?;
        self.lobby = self.lobby.take().or_else(|| Lobby::open(&self.socket).ok());
        Ok(())
    }

    /// Closes the lobby, and returns the connections that it has accepted.
    pub(super) fn close_lobby(&mut self) -> VecDeque<Socket> {
        self.lobby.take().map(|mut lobby| lobby.close()).unwrap_or_default()
    }

    /// The socket.
    pub fn socket(&self) -> &Socket {
        &self.socket
    }

    /// The address that was requested.
    pub fn address(&self) -> &ListenAddress {
        &self.address
    }

    /// Whether this is a TCP socket rather than a Unix socket.
    pub fn is_tcp(&self) -> bool {
        self.address.socket().is_some()
    }

    /// Why the socket accepts only IPv4 although its address is a wildcard.
    pub fn ipv6_error(&self) -> Option<&io::Error> {
        self.ipv6_error.as_ref()
    }
}

/// Binds a wildcard address for both families if it can, and for IPv4 otherwise. In that case it
/// also returns why IPv6 failed.
fn bind_families<T>(
    target: SocketAddr,
    bind: impl Fn(SocketAddr) -> io::Result<T>,
) -> io::Result<(T, Option<io::Error>)> {
    if !target.ip().is_unspecified() {
        return Ok((bind(target)?, None));
    }
    match bind((Ipv6Addr::UNSPECIFIED, target.port()).into()) {
        Ok(socket) => Ok((socket, None)),
        // The host has IPv6, and the URL asks for it.
        Err(error) if target.is_ipv6() && error.kind() == io::ErrorKind::AddrInUse => Err(error),
        Err(error) => Ok((bind((Ipv4Addr::UNSPECIFIED, target.port()).into())?, Some(error))),
    }
}

fn bind_tcp(target: SocketAddr, reuse_port: bool) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(target), Type::STREAM, None)?;
    // As in Go: a restart must not wait for the previous run's connections to leave TIME_WAIT.
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(reuse_port)?;
    if target.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.bind(&target.into())?;
    // A port chosen by the kernel is already exclusive, and `reserve_port` would release it.
    if !reuse_port && target.port() != 0 {
        reserve_port(&socket)?;
    }
    Ok(socket)
}

/// Reserves a bound port exclusively, without accepting connections yet.
///
/// Sockets with `SO_REUSEADDR` can share a port as long as none of them listens. Without this, two
/// members that start together would discover the conflict only when they begin to serve.
fn reserve_port(socket: &Socket) -> io::Result<()> {
    socket.listen(0)?;
    socket.set_reuse_address(false)?;
    socket.shutdown(Shutdown::Read)
}

fn bind_unix(path: &Path) -> io::Result<(Socket, SocketFile)> {
    let target = SockAddr::unix(path)?;
    match std::fs::symlink_metadata(path) {
        Ok(found) if found.file_type().is_socket() => {
            check_abandoned(&target)?;
            std::fs::remove_file(path)?;
        }
        Ok(_) => {
            let text = "a file that is not a socket has this path; remove it or change the URL";
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, text));
        }
        // If the path is unusable, `bind` reports why.
        Err(_) => {}
    }
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.bind(&target)?;
    Ok((socket, SocketFile { path: path.to_owned(), inode: inode_at(path)? }))
}

/// Fails unless the socket file at `target` refuses connections.
fn check_abandoned(target: &SockAddr) -> io::Result<()> {
    // A member that is still starting has bound its socket but does not listen yet. It refuses a
    // stream, but a datagram socket fails to connect with another error: the wrong type.
    for kind in [Type::DGRAM, Type::STREAM] {
        let probe = Socket::new(Domain::UNIX, kind, None)?;
        probe.set_nonblocking(true)?;
        match probe.connect(target) {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {}
            Err(error)
                if !matches!(error.raw_os_error(), Some(libc::EPROTOTYPE | libc::EAGAIN)) =>
            {
                return Err(error);
            }
            _ => return Err(io::Error::from_raw_os_error(libc::EADDRINUSE)),
        }
    }
    Ok(())
}

/// The file of a bound Unix socket.
#[derive(Debug)]
struct SocketFile {
    path: PathBuf,
    inode: u64,
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        // Another process may have replaced the file with its own.
        if inode_at(&self.path).is_ok_and(|inode| inode == self.inode) {
            // A file that stays is replaced at the next start.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

fn inode_at(path: &Path) -> io::Result<u64> {
    Ok(std::fs::symlink_metadata(path)?.ino())
}

/// The most connections that wait to be accepted. The kernel lowers it to `net.core.somaxconn`.
const BACKLOG: i32 = 4096;

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};
    use std::os::unix::net::{UnixListener, UnixStream};

    use super::*;
    use crate::config::url::Security;

    #[test]
    fn binding_reserves_the_port_before_listening() {
        let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let bind = || BoundSocket::bind(&ListenAddress::Tcp(free), false);
        let first = bind().unwrap();
        assert_eq!(bind().unwrap_err().kind(), io::ErrorKind::AddrInUse);
        assert_eq!(TcpStream::connect(free).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        drop(first);
        // A connection that the server closed first stays in TIME_WAIT, which must not block the
        // next bind.
        for _ in 0..2 {
            let bound = bind().unwrap();
            bound.listen().unwrap();
            bound.socket().set_nonblocking(false).unwrap();
            let client = TcpStream::connect(free).unwrap();
            drop(bound.socket().accept().unwrap());
            drop(client);
        }
    }

    #[test]
    fn a_wildcard_falls_back_to_ipv4_unless_ipv6_was_requested_and_is_taken() {
        let bound = |target: &str, ipv6_errno: Option<i32>| {
            let bind = |at: SocketAddr| match ipv6_errno.filter(|_| at.is_ipv6()) {
                Some(errno) => Err(io::Error::from_raw_os_error(errno)),
                None => Ok(at.to_string()),
            };
            bind_families(target.parse().unwrap(), bind).ok().map(|(at, _)| at)
        };
        for target in ["0.0.0.0:1", "[::]:1"] {
            assert_eq!(bound(target, None).unwrap(), "[::]:1");
            assert_eq!(bound(target, Some(libc::EAFNOSUPPORT)).unwrap(), "0.0.0.0:1");
        }
        assert_eq!(bound("0.0.0.0:1", Some(libc::EADDRINUSE)).unwrap(), "0.0.0.0:1");
        assert_eq!(bound("[::]:1", Some(libc::EADDRINUSE)), None);
        assert_eq!(bound("[::1]:1", Some(libc::EAFNOSUPPORT)), None);
    }

    #[test]
    fn only_abandoned_socket_files_are_replaced_and_only_the_own_one_is_removed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("socket");
        let bind = || BoundSocket::bind(&ListenAddress::Unix(path.clone(), Security::Plain), false);
        drop(UnixListener::bind(&path).unwrap());
        let first = bind().unwrap();
        assert_eq!(bind().unwrap_err().kind(), io::ErrorKind::AddrInUse);
        first.listen().unwrap();
        assert_eq!(bind().unwrap_err().kind(), io::ErrorKind::AddrInUse);
        UnixStream::connect(&path).unwrap();
        std::fs::remove_file(&path).unwrap();
        let second = bind().unwrap();
        second.listen().unwrap();
        drop(first);
        UnixStream::connect(&path).unwrap();
        drop(second);
        assert!(!path.exists());
        std::fs::write(&path, "data").unwrap();
        assert!(bind().unwrap_err().to_string().contains("not a socket"));
        assert_eq!(std::fs::read(&path).unwrap(), b"data");
    }
}
