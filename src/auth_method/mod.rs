//! Logins by JWT: verification, claims, binding rules. `access` holds the auth methods and the
//! rules.

mod binding;
mod claims;
mod config;
mod jwt;
mod key_sets;
#[cfg(test)]
mod tests;

pub use binding::{Binding, bind, rule_error};
pub use claims::Claims;
pub use config::{Config, ConfigError};
pub use jwt::{JwtRejected, Key, KeyError, verify};
pub use key_sets::KeySets;
