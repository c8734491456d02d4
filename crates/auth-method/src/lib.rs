//! Logins by JWT: verification, claims, binding rules. `access` holds the auth methods and the
//! rules.

mod binding;
mod claims;
mod config;
mod document;
mod issuer;
mod join;
mod jwt;
mod key;
mod key_cache;
mod key_sets;
mod selector;
#[cfg(test)]
mod tests;

pub use binding::{Binding, bind, rule_error};
pub use claims::{Claims, RawClaims};
pub use config::{Config, ConfigError};
pub use join::grant_join;
pub use jwt::JwtRejected;
pub use key_sets::KeySets;
