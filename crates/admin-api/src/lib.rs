//! The JSON of the agent's own routes: `/status`, `/admin/` and the data of templates.
//!
//! The handlers and the client share these types. A client may be newer than its agent, so a field
//! that a released agent omits has a default, and an unset field of a request is not sent.

mod agent;
mod agent_ca;
mod caller;
mod cluster;
mod cluster_view;
mod join_tokens;
mod problems;
mod referral;
mod restore;
mod services;
mod status;
mod storage;
mod survey;
mod template_data;
mod upstreams;

pub use agent::*;
pub use agent_ca::*;
pub use caller::*;
pub use cluster::*;
pub use cluster_view::*;
pub use join_tokens::*;
pub use problems::*;
pub use referral::*;
pub use restore::*;
pub use services::*;
pub use status::*;
pub use storage::{LimitedBy, Meter, Storage};
pub use survey::*;
pub use template_data::*;
pub use upstreams::*;
