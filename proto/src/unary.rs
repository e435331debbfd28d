//! Calls a unary admin method with an encoded request.
//!
//! The generated `AdminServer` compiles tonic's request path once for each of about 90 methods. With this module, a
//! server compiles it once.

use std::pin::Pin;

use prost::Message;
use prost::bytes::{Buf as _, BufMut as _, Bytes};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::{Request, Response, Status};

use crate::admin::admin_server::Admin;

type Reply<'a, T> = Pin<Box<dyn Future<Output = Result<Response<T>, Status>> + Send + 'a>>;

include!(concat!(env!("OUT_DIR"), "/dispatch.rs"));

fn call<'a, Q: Message + Default, T: Message + 'a>(
    request: Request<Bytes>,
    method: impl FnOnce(Request<Q>) -> Reply<'a, T>,
) -> Result<Reply<'a, Bytes>, Status> {
    let (metadata, extensions, message) = request.into_parts();
    let message = Q::decode(message).map_err(|error| Status::internal(error.to_string()))?;
    let reply = method(Request::from_parts(metadata, extensions, message));
    Ok(Box::pin(async move { Ok(Response::new(reply.await?.into_inner().encode_to_vec().into())) }))
}

/// Passes encoded messages through.
pub struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        BytesCodec
    }

    fn decoder(&mut self) -> Self {
        BytesCodec
    }
}

impl Encoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(message);
        Ok(())
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
