//! Authentication of callers: users, ACL tokens, logins, and the ACL bootstrap.

pub mod acl_bootstrap;
pub mod agent_tokens;
pub mod authenticate;
pub mod jwt_login;
pub mod login;
