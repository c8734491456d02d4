//! Certificates against servers on loopback.

mod certificates;
mod chains;
