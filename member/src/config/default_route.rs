//! Finds the IPv4 address with which this machine uses its default route, by asking the kernel
//! through rtnetlink. Nothing is sent to the network. `procfs` does not show a route's preferred source
//! address, which etcd advertises, and `nix` reads no routes.

#![allow(clippy::host_endian_bytes, reason = "netlink uses the host's byte order")]

use std::io::Read;
use std::net::Ipv4Addr;
use std::time::Duration;

use socket2::{Domain, Socket, Type};

/// Returns the default route's preferred source address, or else the first address of its
/// interface. Returns `None` if there is no default route or the kernel cannot be asked.
pub(super) fn source_address() -> Option<Ipv4Addr> {
    let routes = dump(libc::RTM_GETROUTE, ROUTE_HEADER_BYTES)?;
    choose(&routes, &dump(libc::RTM_GETADDR, ADDRESS_HEADER_BYTES)?)
}

/// Takes the payloads of the messages that describe all routes and all addresses.
fn choose(routes: &[Vec<u8>], addresses: &[Vec<u8>]) -> Option<Ipv4Addr> {
    // Byte 1 of a route is the length of its destination's prefix, and byte 4 is its table.
    let route = routes.iter().find(|route| route[1] == 0 && route[4] == libc::RT_TABLE_MAIN)?;
    let attributes = &route[ROUTE_HEADER_BYTES..];
    let of_interface = || {
        let interface = attribute(attributes, libc::RTA_OIF)?;
        let address = addresses.iter().find(|address| address[4..8] == interface)?;
        attribute(&address[ADDRESS_HEADER_BYTES..], libc::IFA_LOCAL)
    };
    attribute(attributes, libc::RTA_PREFSRC).or_else(of_interface).map(Ipv4Addr::from)
}

/// Returns the four-byte value of the first attribute of this kind.
fn attribute(mut attributes: &[u8], kind: u16) -> Option<[u8; 4]> {
    loop {
        let size = usize::from(u16::from_ne_bytes(field(attributes, 0)?));
        if u16::from_ne_bytes(field(attributes, 2)?) == kind {
            return field(attributes, 4);
        }
        attributes = attributes.get(size.max(4).next_multiple_of(4)..)?;
    }
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

/// Requests all IPv4 objects of one kind. Each returned payload has at least `header_bytes`.
fn dump(kind: u16, header_bytes: usize) -> Option<Vec<Vec<u8>>> {
    let mut socket = Socket::new(Domain::from(libc::AF_NETLINK), Type::RAW, None).ok()?;
    socket.set_read_timeout(Some(WAIT_MAX)).ok()?;
    let size = MESSAGE_HEADER_BYTES + header_bytes;
    let flags = (libc::NLM_F_REQUEST | libc::NLM_F_DUMP) as u16;
    let mut request =
        [&(size as u32).to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes()].concat();
    request.resize(size, 0);
    request[MESSAGE_HEADER_BYTES] = libc::AF_INET as u8;
    socket.send(&request).ok()?;
    let (mut payloads, mut buffer) = (Vec::new(), vec![0; 64 << 10]);
    while payloads.len() < OBJECTS_MAX {
        let received = socket.read(&mut buffer).ok()?;
        let mut messages = &buffer[..received];
        while let Some(size) = field(messages, 0).map(|size| u32::from_ne_bytes(size) as usize) {
            match i32::from(u16::from_ne_bytes(field(messages, 4)?)) {
                libc::NLMSG_DONE => return Some(payloads),
                libc::NLMSG_ERROR => return None,
                _ => {}
            }
            let payload = messages.get(MESSAGE_HEADER_BYTES..size)?;
            payloads.push((header_bytes <= payload.len()).then(|| payload.to_vec())?);
            messages = messages.get(size.next_multiple_of(4)..).unwrap_or_default();
        }
    }
    Some(payloads)
}

/// The sizes of the kernel's `nlmsghdr`, `rtmsg` and `ifaddrmsg`.
const MESSAGE_HEADER_BYTES: usize = 16;
const ROUTE_HEADER_BYTES: usize = 12;
const ADDRESS_HEADER_BYTES: usize = 8;
/// Reading stops after this many routes or addresses. A table lists its default route first.
const OBJECTS_MAX: usize = 1 << 16;
const WAIT_MAX: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(kind: u16, value: [u8; 4]) -> Vec<u8> {
        [&8_u16.to_ne_bytes()[..], &kind.to_ne_bytes(), &value].concat()
    }

    #[test]
    fn the_preferred_source_comes_before_the_interfaces_address() {
        let route = |prefix_bits: u8, interface: u32| {
            let header = [2, prefix_bits, 0, 0, libc::RT_TABLE_MAIN, 0, 0, 0, 0, 0, 0, 0];
            [&header[..], &encoded(libc::RTA_OIF, interface.to_ne_bytes())].concat()
        };
        let addresses = [1_u8, 2].map(|interface| {
            let local = encoded(libc::IFA_LOCAL, [10, 0, 0, interface]);
            [&[2, 24, 0, 0][..], &u32::from(interface).to_ne_bytes(), &local].concat()
        });
        assert_eq!(choose(&[route(24, 1)], &addresses), None);
        assert_eq!(choose(&[route(24, 1), route(0, 2)], &addresses), Some([10, 0, 0, 2].into()));
        let preferring = [route(0, 2), encoded(libc::RTA_PREFSRC, [10, 0, 0, 9])].concat();
        assert_eq!(choose(&[preferring], &addresses), Some([10, 0, 0, 9].into()));
    }

    #[test]
    fn the_kernel_lists_the_loopback_address() {
        let addresses = dump(libc::RTM_GETADDR, ADDRESS_HEADER_BYTES).unwrap();
        let local = |it: &Vec<u8>| attribute(&it[ADDRESS_HEADER_BYTES..], libc::IFA_LOCAL);
        assert!(addresses.iter().any(|address| local(address) == Some([127, 0, 0, 1])));
    }
}
