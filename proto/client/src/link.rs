//! The connection to a controller, with the metadata that every call carries: the access key, if
//! any, and the project.

use std::sync::Arc;
use std::task::{self, Poll};

use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::error::{Error, Result};

/// The type of connection that the generated clients are used with.
pub type Link = InterceptedService<Transport, Stamp>;

pub type Reply = BoxFuture<http::Response<Body>, tonic::transport::Error>;

/// A controller's own services, behind its authorization.
pub type InProcess = Arc<dyn Fn(http::Request<Body>) -> Reply + Send + Sync>;

#[derive(Clone)]
pub enum Transport {
    Remote(Channel),
    InProcess(InProcess),
}

impl std::fmt::Debug for Transport {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Remote(channel) => channel.fmt(formatter),
            Self::InProcess(_) => formatter.write_str("InProcess"),
        }
    }
}

impl Service<http::Request<Body>> for Transport {
    type Response = http::Response<Body>;
    type Error = tonic::transport::Error;
    type Future = Reply;

    fn poll_ready(&mut self, context: &mut task::Context<'_>) -> Poll<Result<(), Self::Error>> {
        match self {
            Self::Remote(channel) => channel.poll_ready(context),
            Self::InProcess(_) => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, request: http::Request<Body>) -> Reply {
        match self {
            Self::Remote(channel) => Box::pin(channel.call(request)),
            Self::InProcess(services) => services(request),
        }
    }
}

/// Adds the metadata to each call.
#[derive(Debug, Clone, Default)]
pub struct Stamp {
    authorization: Option<MetadataValue<Ascii>>,
    project: Option<MetadataValue<Ascii>>,
}

impl Stamp {
    /// Checks access key and project once, so that they cannot make a call fail later.
    pub fn new(token: Option<&str>, project: Option<&str>) -> Result<Self> {
        let mut stamp = Self::default();
        if let Some(token) = token {
            let value = MetadataValue::try_from(format!("Bearer {token}"));
            let mut value = value.map_err(|_| Error::failed("the access key is malformed"))?;
            value.set_sensitive(true);
            stamp.authorization = Some(value);
        }
        stamp.with_project(project)
    }

    /// `None` keeps the project.
    pub fn with_project(mut self, project: Option<&str>) -> Result<Self> {
        if let Some(project) = project {
            let is_well_formed = project.len() <= nube_types::limits::NAME_BYTES_MAX
                && project.chars().all(|c| c.is_ascii_graphic());
            let value = MetadataValue::try_from(project)
                .ok()
                .filter(|_| is_well_formed);
            let rule = "--project: a project's name or id";
            self.project = Some(value.ok_or_else(|| Error::usage(rule))?);
        }
        Ok(self)
    }
}

impl Interceptor for Stamp {
    fn call(&mut self, mut request: Request<()>) -> std::result::Result<Request<()>, Status> {
        let metadata = request.metadata_mut();
        if let Some(value) = &self.authorization {
            metadata.insert("authorization", value.clone());
        }
        if let Some(value) = &self.project {
            metadata.insert("x-nube-project", value.clone());
        }
        Ok(request)
    }
}
