//! This controller's store of image files.

pub mod blob;
