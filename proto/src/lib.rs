//! The protocol between peers: messages, frames, and the size limits that are checked before
//! decoding.
//!
//! `proto/shoal/peer/v1/peer.proto` defines the calls and the messages that evolve. [`frame`]
//! encodes and decodes the frames between two nodes, [`limits`] and [`slots`] the messages about
//! limits, and [`records`] the batches of replicated records. [`codec`] connects protobuf messages
//! and frames to tonic, with a size limit for each type of message.

pub mod bans;
pub mod cache;
pub mod codec;
pub mod envoy_limits;
pub mod external_auth;
pub mod external_processor;
pub mod frame;
pub mod limits;
pub mod load;
pub mod otlp;
pub mod purges;
pub mod records;
pub mod rpc_status;
pub mod slots;
pub mod unary;

#[allow(
    unused_qualifications,
    unreachable_pub,
    clippy::all,
    clippy::allow_attributes_without_reason,
    reason = "written by tonic and prost"
)]
mod peer {
    tonic::include_proto!("shoal.peer.v1");
}

pub use peer::{
    AskReply, AskRequest, End, EnrolReply, EnrolRequest, Group, Hello, LinkAsk, Record, Refusal,
    Side, Signer,
    peer_client::PeerClient,
    peer_server::{Peer, PeerServer},
    refusal::Reason,
};

/// The protocol versions that this build supports on a connection between nodes. They include the
/// newest one of the previous release.
pub const PROTOCOLS: std::ops::RangeInclusive<u32> = 2..=3;
