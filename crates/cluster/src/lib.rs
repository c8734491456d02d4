//! The backend of all API frontends: propose, read at a consistency, watch, keep alive.
//!
//! The crate consists of parts, each of which uses only those before it:
//!
//! 1. `peer`: the config, and the protocol between agents.
//! 2. `membership`: credentials, and how an agent joins.
//! 3. `replication`: the stream that carries the state to agents without a log.
//! 4. `server`: an agent with a log.
//! 5. `edge`: an agent without one. It does not use `server`.
//! 6. `backend`: the one of these two that this agent has become.
//! 7. `dispatch`: serves other agents.
//! 8. `handle`: serves the frontends, as [`Cluster`].
//! 9. `startup`: builds all of the above, in [`start`].
// The futures of the backend nest deeper than the default allows.
#![recursion_limit = "256"]

mod backend;
mod dispatch;
mod edge;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod handle;
mod membership;
mod peer;
mod replication;
mod server;
#[cfg(any(test, feature = "test-util"))]
mod single_node;
mod startup;
#[cfg(test)]
mod tests;

pub use handle::acl_bootstrap::AclReset;
pub use handle::audit::AuditOps;
pub use handle::backup_file::{
    BackupFileError, Unpacker, UploadError, pack_archive, unpack_upload,
};
pub use handle::client_forwarding::{STOPPED_APPLYING, ServerConnection};
pub use handle::etcd_trailer::{TrailerStripper, padding};
pub use handle::import::{ImportError, ImportOptions};
pub use handle::probe::ProbeResult;
pub use handle::restore::{RestoreError, RestoreOptions, Restored};
pub use handle::rotation::UnmovedAgent;
pub use handle::survey::Respondent;
pub use handle::unprivileged::TooManyWaiters;
pub use handle::uploaded_backup::{BackupPart, UploadedBackup};
pub use handle::{Cluster, Consistency, KeepAlive};
pub use membership::join_command::{JOIN_COMMAND_PREFIX, run_join_command};
pub use membership::login::{AuthenticatedCaller, Credential};
pub use peer::config::{Clock, Config, ConfiguredRole, Environment, JoinLogin, RaftTimings};
pub use peer::configured_access::ConfiguredAccess;
pub use peer::error::{ClusterError, ProposeError, ReadError};
pub use peer::export::{Backup, ExportError};
pub use peer::messages::admin::AdminRequest;
pub use peer::messages::auth::{JwtLogin, JwtLoginError, LoggedIn, LoginError, WritePermission};
pub use peer::messages::health::{ClusterHealth, Liveness};
pub use peer::messages::if_sent;
pub use peer::own_tokens::{OwnToken, OwnTokens};
pub use peer::settings_drift::ConfiguredSettings;
pub use peer::status::{
    CatalogAge, ClusterStatus, HeaderInfo, OTHER_CLUSTER, OUT_OF_MEMORY, RaftRole, TtlStatus,
};
pub use server::force_recovery::ForceRecovery;
pub use server::leader::admin::AdminError;
pub use server::leader::majority_capacity::{is_clearly_below, largest_quota};
pub use server::problem_reports::{MAX_REPORT, REPORT_TTL};
pub use server::surveys::{Absence, Answers};
pub use startup::start;
pub use startup::successor::wait_for_successor;
