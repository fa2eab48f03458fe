//! Lists the floods: every call of every protocol, in each shape.

use std::fmt;

use api::wire::Opcode;
use net::etcd::json::method_of_path;
use net::etcd::method::Method;

use super::{methods, opcodes};

/// A method or an opcode, and the position of one of its requests.
#[derive(Clone, Copy)]
pub enum Call {
    Grpc(Method, usize),
    /// Over HTTP/1.1 and HTTP/2, and a stream of requests also over WebSocket.
    Gateway(Method, usize),
    Binary(Opcode, usize),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Condition {
    NoCredentials,
    NoQuorum,
    NotReading,
    /// Each request lacks its last byte.
    Withheld,
    /// There is no quorum, and each connection closes after its requests.
    Reconnecting,
}

#[derive(Clone, Copy, Debug)]
pub enum Shape {
    /// Just below the smallest bound on a request, which is that for accounts.
    Large,
    /// Within one frame of HTTP/2.
    Medium,
    Small,
}

pub struct Flood {
    pub calls: Vec<Call>,
    pub shape: Shape,
    pub condition: Condition,
}

/// The calls that can hold the most memory. In a batch they would not get far enough to use the budget.
const ALWAYS_ALONE: [(Call, Condition); 7] = [
    (Call::Grpc(Method::Authenticate, 0), Condition::NoCredentials),
    (Call::Grpc(Method::Range, 0), Condition::NoQuorum),
    (Call::Binary(Opcode::Put, 1), Condition::NoQuorum),
    (Call::Binary(Opcode::Put, 1), Condition::Withheld),
    (Call::Grpc(Method::Watch, 0), Condition::NotReading),
    (Call::Grpc(Method::Observe, 0), Condition::NotReading),
    (Call::Grpc(Method::RoleAdd, 0), Condition::NotReading),
];

impl Shape {
    /// The size of a request, and how many a connection sends at a time.
    pub fn size_and_count(self) -> (usize, usize) {
        match self {
            Shape::Large => (900_000, 1),
            Shape::Medium => (12_000, 32),
            Shape::Small => (16, 256),
        }
    }
}

impl Call {
    /// Differs between methods, so that none deletes what another has added.
    pub fn first_number(self) -> usize {
        match self {
            Call::Grpc(method, _) | Call::Gateway(method, _) => method as usize * 100_000,
            Call::Binary(opcode, _) => opcode as usize * 100_000,
        }
    }

    fn protocol_and_name(self) -> (&'static str, String) {
        match self {
            Call::Grpc(method, variant) => ("grpc", format!("{method:?}/{variant}")),
            Call::Gateway(method, variant) => ("gateway", format!("{method:?}/{variant}")),
            Call::Binary(opcode, variant) => ("binary", format!("{opcode:?}/{variant}")),
        }
    }
}

impl Flood {
    /// Passwords queue up only if hashing is slow. In a batch, that would use the time of the other calls.
    pub fn bcrypt_cost(&self) -> u32 {
        use Method::{Authenticate, UserAdd, UserChangePassword};
        match self.calls[..] {
            [Call::Binary(Opcode::Authenticate, _)] => 9,
            [Call::Grpc(method, _) | Call::Gateway(method, _)]
                if [Authenticate, UserAdd, UserChangePassword].contains(&method) =>
            {
                9
            }
            _ => 4,
        }
    }
}

impl fmt::Display for Flood {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (protocol, first) = self.calls[0].protocol_and_name();
        let name = if self.calls.len() == 1 { &first } else { "all" };
        write!(f, "{protocol} {name} {:?} {:?}", self.shape, self.condition)
    }
}

/// The floods with a batch of all calls of a protocol, or with one call each.
pub fn floods(is_batched: bool) -> Vec<Flood> {
    use Shape::{Large, Medium, Small};
    let (protocols, mut floods) = (calls(), Vec::new());
    let size = if is_batched { usize::MAX } else { 1 };
    for (condition, shapes) in [
        (Condition::NoCredentials, &[Large, Medium, Small][..]),
        (Condition::NoQuorum, &[Large, Medium, Small]),
        (Condition::Reconnecting, if is_batched { &[Large] } else { &[Large, Medium, Small] }),
        (Condition::NotReading, &[Large, Medium, Small]),
        (Condition::Withheld, if is_batched { &[Large] } else { &[Large, Medium, Small] }),
    ] {
        for calls in protocols.iter().flat_map(|calls| calls.chunks(size)) {
            let flood = |&shape| Flood { calls: calls.to_vec(), shape, condition };
            floods.extend(shapes.iter().map(flood));
        }
    }
    if is_batched {
        floods.extend(ALWAYS_ALONE.map(|(call, condition)| Flood {
            calls: vec![call],
            shape: Large,
            condition,
        }));
    }
    floods
}

/// The calls of each protocol.
fn calls() -> [Vec<Call>; 3] {
    let (mut grpc, mut gateway, mut binary) = (Vec::new(), Vec::new(), Vec::new());
    for &method in Method::ALL {
        let (route, requests) = methods::requests(method);
        let variants = 0..requests.as_array().unwrap().len();
        grpc.extend(variants.clone().map(|variant| Call::Grpc(method, variant)));
        if method != Method::RangeStream && method.service() != Method::HealthCheck.service() {
            assert_eq!(method_of_path(&format!("/v3/{route}")), Some(method));
            gateway.extend(variants.map(|variant| Call::Gateway(method, variant)));
        }
    }
    for opcode in opcodes::all() {
        binary.extend((0..opcodes::variants(opcode)).map(|variant| Call::Binary(opcode, variant)));
    }
    [grpc, gateway, binary]
}
