//! Conversions between records and protobuf messages, status codes and field validation.

pub mod convert;
pub mod field;
pub mod lab;
pub mod page;
pub mod roster;
pub mod status;
pub mod stream;
pub mod timetable;

/// What a handler returns.
pub type Reply<T> = Result<tonic::Response<T>, tonic::Status>;
