//! Tests what clients meet on a member's ports: the rules for origins, hosts and pings, large
//! responses from the JSON gateway, refusals at the wrong port, and the log lines about requests.

mod access;
pub mod clients;
mod large_responses;
mod pings;
mod request_lines;
mod web_pages;
mod wrong_port;
