//! Unary calls as bytes. `build.rs` routes the generated clients and servers through here, so that
//! tonic's framing is compiled once instead of once per method and program.

use prost::Message;
use prost::bytes::{Buf, BufMut, Bytes};
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::{Body as HttpBody, BoxFuture, StdError, http};
use tonic::server::UnaryService;
use tonic::{Request, Response, Status, client};

/// A codec that passes encoded messages through unchanged.
#[derive(Clone, Copy, Default)]
pub struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, into: &mut EncodeBuf<'_>) -> Result<(), Status> {
        into.put(item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}

/// gRPC specifies `INTERNAL` for a message that cannot be parsed.
fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

/// Makes a typed unary call for a generated client, by encoding and decoding around [`Raw`].
pub async fn call<T, Input: Message, Output: Message + Default>(
    grpc: &mut client::Grpc<T>,
    request: Request<Input>,
    path: http::uri::PathAndQuery,
    codec: Raw,
) -> Result<Response<Output>, Status>
where
    T: GrpcService<Body>,
    T::ResponseBody: HttpBody<Error: Into<StdError>> + Send + 'static,
{
    let request = request.map(|message| Bytes::from(message.encode_to_vec()));
    let (metadata, bytes, extensions) = grpc.unary(request, path, codec).await?.into_parts();
    Ok(Response::from_parts(metadata, decode(bytes)?, extensions))
}

/// Calls the method at `path` with an encoded request.
pub async fn send<T>(link: T, path: &str, request: Bytes) -> Result<Response<Bytes>, Status>
where
    T: GrpcService<Body, Error: Into<StdError>>,
    T::ResponseBody: HttpBody<Error: Into<StdError>> + Send + 'static,
{
    let mut grpc = client::Grpc::new(link);
    let not_ready = |error: T::Error| Status::unknown(format!("not ready: {}", error.into()));
    grpc.ready().await.map_err(not_ready)?;
    let path = http::uri::PathAndQuery::try_from(path);
    let path = path.map_err(|error| Status::internal(error.to_string()))?;
    grpc.unary(Request::new(request), path, Raw).await
}

type Reply = BoxFuture<Response<Bytes>, Status>;

pub struct Method(Box<dyn FnMut(Request<Bytes>) -> Reply + Send>);

impl UnaryService<Bytes> for Method {
    type Response = Bytes;
    type Future = Reply;

    fn call(&mut self, request: Request<Bytes>) -> Reply {
        (self.0)(request)
    }
}

/// Wraps a typed method of a generated server, so that it takes and returns encoded messages.
pub fn method<Input: Message + Default, S>(mut typed: S) -> Method
where
    S: UnaryService<Input, Response: Message, Future: Send + 'static> + Send + 'static,
{
    Method(Box::new(move |request| {
        let (metadata, extensions, bytes) = request.into_parts();
        let pending = decode(bytes)
            .map(|message| typed.call(Request::from_parts(metadata, extensions, message)));
        Box::pin(async move {
            let response = pending?.await?;
            Ok(response.map(|message| Bytes::from(message.encode_to_vec())))
        })
    }))
}
