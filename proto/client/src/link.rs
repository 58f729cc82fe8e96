//! The connection to a controller, with the metadata that every call carries: the access key, if
//! any, and the project.

use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::error::{Error, Result};

/// The type of connection that the generated clients are used with.
pub type Link = InterceptedService<Channel, Stamp>;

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
        if let Some(project) = project {
            let value = MetadataValue::try_from(project)
                .ok()
                .filter(|_| project.len() <= 63 && project.chars().all(|c| c.is_ascii_graphic()));
            let rule = "--project: a project's name or id";
            stamp.project = Some(value.ok_or_else(|| Error::usage(rule))?);
        }
        Ok(stamp)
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
