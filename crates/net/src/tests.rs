//! Name resolution and certificates against servers on loopback.

mod certificates;
mod chains;
mod name_server;
mod resolver;
