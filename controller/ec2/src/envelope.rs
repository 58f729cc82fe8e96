//! Wraps a result or an error as the client's service does.

use axum::http::header;
use axum::http::request::Parts;
use uuid::Uuid;

use crate::fault::Fault;
use crate::xml::{EMPTY, Xml};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Ec2,
    /// AWS's query protocol, with the service's XML namespace.
    Query(&'static str),
    /// The action returns its JSON document as a text.
    Json,
    S3,
}

impl Protocol {
    /// Returns the protocol of the service that the request is signed for. It also covers services
    /// that Nube lacks, so that their clients can read the error.
    pub fn for_request(service: &str, request: &Parts) -> Self {
        let content_type = request.headers.get(header::CONTENT_TYPE);
        let is_form = content_type
            .is_some_and(|value| value.as_bytes().starts_with(b"application/x-www-form"));
        match service {
            "ec2" => Self::Ec2,
            "s3" => Self::S3,
            "sts" => Self::Query("https://sts.amazonaws.com/doc/2011-06-15/"),
            "autoscaling" => Self::Query("http://autoscaling.amazonaws.com/doc/2011-01-01/"),
            "elasticloadbalancing" => {
                Self::Query("http://elasticloadbalancing.amazonaws.com/doc/2015-12-01/")
            }
            "route53" | "cloudfront" => Self::Query(""),
            _ if service != "ssm" && is_form => Self::Query(""),
            _ => Self::Json,
        }
    }

    pub fn content_type(self) -> &'static str {
        match self {
            Self::Json => "application/x-amz-json-1.1",
            _ => "text/xml;charset=UTF-8",
        }
    }
}

/// What the response needs to know of the request, as far as that was read.
pub struct Envelope {
    /// The id of the response, which is also the request id in the audit log.
    pub id: Uuid,
    pub protocol: Protocol,
    pub action: String,
}

impl Envelope {
    pub fn success(&self, result: Xml) -> String {
        let root = format!("{}Response", self.action);
        let id = self.id.to_string();
        match self.protocol {
            Protocol::Json => result.text().to_owned(),
            Protocol::Query(namespace) => {
                // botocore needs the element even for some results that have no members.
                let result = if result == Xml::Absent { EMPTY } else { result };
                let parts = [
                    (format!("{}Result", self.action), result),
                    ("ResponseMetadata".to_owned(), xml! { RequestId: id }),
                ];
                Xml::Named(parts.into()).document(&root, Some(namespace))
            }
            Protocol::Ec2 | Protocol::S3 => xml! { requestId: id }
                .and(result)
                .document(&root, Some("http://ec2.amazonaws.com/doc/2016-11-15/")),
        }
    }

    pub fn failure(&self, fault: &Fault) -> String {
        let code = fault.code;
        let message = &fault.message;
        let error = xml! { Code: code, Message: message };
        let id = self.id.to_string();
        match self.protocol {
            Protocol::Ec2 => {
                xml! { Errors: xml! { Error: error }, RequestID: id }.document("Response", None)
            }
            Protocol::Query(_) => {
                xml! { Error: error, RequestId: id }.document("ErrorResponse", None)
            }
            Protocol::S3 => error.and(xml! { RequestId: id }).document("Error", None),
            Protocol::Json => {
                serde_json::json!({ "__type": code, "code": code, "message": message }).to_string()
            }
        }
    }
}
