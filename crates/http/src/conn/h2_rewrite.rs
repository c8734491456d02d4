//! Rewrites the header blocks of an HTTP/2 connection before the `h2` crate reads them.

pub mod frames;
pub mod headers;
pub mod huffman;
pub mod reader;
