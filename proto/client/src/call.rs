//! Typed calls of the API's unary methods. Error texts begin with `action`, such as `launch`.

use futures::future::BoxFuture;
use nube_proto::rpc::{self, Paged, Rpc};
use nube_types::limits::PAGE_SIZE_MAX;
use prost::Message;
use tonic::Status;
use tonic::codegen::Bytes;

use crate::error::{Error, Result};
use crate::{Client, added};

impl Client {
    /// Repeats a call until it is answered or the deadline has passed.
    pub async fn call<R: Rpc>(&self, action: &str, mut request: R) -> Result<R::Response> {
        let encoded = request.message().encode_to_vec().into();
        let response = Message::decode(self.exchange(action, R::PATH, encoded).await?);
        response.map_err(|error| Error::from_status(action, &Status::internal(error.to_string())))
    }

    /// Returns the last page of a list, with the items of all pages.
    pub async fn all<R: Paged>(&self, action: &str, mut request: R) -> Result<R::Response> {
        let mut collected = Vec::new();
        let mut token = String::new();
        loop {
            request.set_page(PAGE_SIZE_MAX, token);
            let mut response = self.call(action, request.clone()).await?;
            let (items, next) = R::page(&mut response);
            collected.append(items);
            token = std::mem::take(next);
            if token.is_empty() {
                *items = collected;
                return Ok(response);
            }
        }
    }

    /// Sends an encoded request with retries, and returns the encoded response. It is not generic,
    /// so that the retries are compiled once instead of once per method.
    fn exchange<'a>(
        &'a self,
        action: &'a str,
        path: &'static str,
        request: Bytes,
    ) -> BoxFuture<'a, Result<Bytes>> {
        let added = added::field(path, &request).filter(|_| self.is_remote());
        Box::pin(self.retry(action, move |link| {
            let request = request.clone();
            async move {
                // Each attempt may go to another controller.
                if let Some(field) = added {
                    added::require(link.clone(), field).await?;
                }
                rpc::send(link, path, request).await
            }
        }))
    }
}
