//! Tests the rules of the client port for origins, hosts, pings and large responses.
