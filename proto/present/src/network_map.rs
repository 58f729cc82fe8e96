//! A project's networks as a text tree or an SVG picture.

pub mod picture;
pub mod tree;
