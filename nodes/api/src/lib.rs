//! Generated gRPC clients and servers for the native API and for flagd.

mod codec;
mod unary;
pub mod wire;

use featureops_proto::internal::Rpc;
use tonic::{Request, Response, Status};

pub use self::codec::decode_within;
pub use self::unary::serve_encoded;

/// Calls the method that takes this request.
///
/// # Errors
/// The call failed.
pub async fn unary<R: Rpc + Default>(
    channel: tonic::transport::Channel,
    request: Request<R>,
) -> Result<Response<R::Response>, Status> {
    let request = request.map(|message| message.encode_to_vec());
    let (metadata, bytes, extensions) =
        unary::call(channel, R::METHOD, request).await?.into_parts();
    Ok(Response::from_parts(
        metadata,
        codec::decode(&bytes)?,
        extensions,
    ))
}

/// Service stubs generated from `proto/`; the messages are `featureops_proto::v1`.
#[allow(clippy::all, clippy::pedantic, clippy::disallowed_types, missing_docs)]
pub mod rpc {
    include!(concat!(env!("OUT_DIR"), "/featureops.v1.rs"));
}

/// flagd's messages and services, generated from `proto/flagd`.
#[allow(clippy::all, clippy::pedantic, clippy::disallowed_types, missing_docs)]
pub mod flagd {
    pub mod evaluation {
        pub mod v1 {
            include!(concat!(env!("OUT_DIR"), "/flagd.evaluation.v1.rs"));
        }
        pub mod v2 {
            include!(concat!(env!("OUT_DIR"), "/flagd.evaluation.v2.rs"));
        }
    }
    pub mod sync {
        pub mod v1 {
            include!(concat!(env!("OUT_DIR"), "/flagd.sync.v1.rs"));
        }
    }
    /// For reflection.
    pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/flagd.bin"));
}
