//! Shared types: names, ids, health, instances, checks, limits.

mod attributes;
mod call_error;
pub mod catalog_limits;
mod check;
mod cluster_time;
mod digest;
pub mod dns_name;
mod feature;
mod health;
mod id;
mod instance;
mod json_size;
mod key_path;
pub mod limits;
mod lock_key;
mod log_mark;
mod member;
mod name;
mod namespace;
mod nanoseconds;
mod position;
mod range;
mod sorted_map;
mod text;

pub use attributes::{Locality, Meta, NamedPort, ORIGIN, given_meta};
pub use call_error::CallError;
pub use check::{
    CheckDef, CheckKind, Flaps, HttpTarget, Target, TlsTarget, UNCHECKED_SINCE_RETURN,
    has_only_timeouts, is_check_silent, mark_only_timeouts, mark_slow, truncate_note,
};
pub use cluster_time::ClusterTime;
pub use digest::{Digest, TokenId, unhex};
pub use feature::Feature;
pub use health::Health;
pub use id::{AclId, Applied, Index, LeaseId, NodeId, QueryId, Revision, SessionId};
pub use instance::{Endpoint, ServiceDef, Source, TaggedAddress, Weights, host_of};
pub use json_size::{JsonSize, JsonTooLarge, check_json_size, check_json_tree};
pub use key_path::{KeyListing, KeyPath, KeySource, NamedKey, PathDialect, shell_variable_name};
pub use lock_key::{RELOAD_LOCKS, lease_of_lock_key, lock_key};
pub use log_mark::LogMark;
pub use member::{DEFAULT_PEER_PORT, Member, Role, ServerFault};
pub use name::{Folded, NameError, NodeName, fold, validate_service_name};
pub use namespace::{NAMESPACE_META, Namespace, SERVERS};
pub use nanoseconds::{nanos, unix_nanos};
pub use position::Position;
pub use range::{KeyRange, prefix_end};
pub use sorted_map::SortedMap;
pub use text::{TextError, bare, decode_text, has_byte_order_mark, read_text, without_line_end};
