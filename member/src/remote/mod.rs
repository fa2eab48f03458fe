//! Calls another cluster, of corestone or of etcd, through etcd's gRPC API.

pub mod grpc_client;
pub mod source;
