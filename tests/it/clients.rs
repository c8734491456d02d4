//! Tests with unmodified third-party clients.

mod monitoring;
mod prometheus;
mod python;
