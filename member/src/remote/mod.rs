//! Calls another cluster, of corestone or of etcd, through etcd's gRPC API.

pub mod cut;
pub mod grpc_client;
pub mod source;
