//! Name resolution against servers on loopback.

mod name_server;
mod resolver;
