//! Runs the checks of an import's writes without a cluster, so that its dry run can report them.

use remora_access::{
    ANONYMOUS, Acl, AclCommand, AuthMethodCommand, DefaultPolicy, EncryptedSecret, SecretId, When,
};
use remora_model::ClusterTime;

use super::{Write, auth_method, binding_rule, check_level, policy, role, token, undecoded};
use crate::http::decode;
use crate::http::error::{ConsulError, Result};
use crate::prepared_query;
use crate::txn;

/// ACL tables that start empty, and take writes through the decoders and the decisions of real ones.
#[derive(Clone)]
pub struct Rehearsal {
    acl: Acl,
    datacenter: String,
    level: u32,
}

impl Rehearsal {
    /// `level` is the cluster's feature level.
    pub fn new(datacenter: &str, level: u32) -> Rehearsal {
        let mut rehearsal =
            Rehearsal { acl: Acl::default(), datacenter: datacenter.to_owned(), level };
        // If this failed, every later write would say so.
        let _ = rehearsal.apply(AclCommand::Enable { default: DefaultPolicy::Deny, created: 0 });
        rehearsal
    }

    /// Imports the object with this id at its route. The error is the text of the agent's response.
    pub fn import(&mut self, route: &str, id: &str, body: &[u8]) -> Result<(), String> {
        self.write(route, id, body).map_err(|error| error.text.to_string())
    }

    /// Checks the operations of a transaction, as far as they do not depend on the state.
    pub fn check_transaction(body: &[u8]) -> Result<(), String> {
        txn::body::decode(body, usize::MAX, usize::MAX)
            .map(drop)
            .map_err(|error| error.text.to_string())
    }

    fn write(&mut self, route: &str, id: &str, body: &[u8]) -> Result<()> {
        let mut fields = decode::object(body, "").map_err(|error| undecoded("Request", &error))?;
        let path = Some(id).filter(|id| *id == ANONYMOUS.to_string());
        let write = Write { acl: &self.acl, datacenter: &self.datacenter, path, is_import: true };
        let command = match route {
            "/v1/acl/policy" => policy::decode_put(&write, fields)?,
            "/v1/acl/role" => role::decode_put(&write, fields)?,
            "/v1/acl/token" => token::decode_put(&write, fields, None)?.0,
            "/v1/acl/binding-rule" => binding_rule::decode_put(&write, fields)?,
            "/v1/acl/auth-method" => {
                fields.skip(&["Name"]);
                AclCommand::AuthMethod(AuthMethodCommand::Put(
                    auth_method::requested(id, fields, None)?.into(),
                ))
            }
            _ => return prepared_query::body::read(body)?.check(self.level).map(drop),
        };
        self.apply(command)
    }

    fn apply(&mut self, mut command: AclCommand) -> Result<()> {
        check_level(&command, self.level)?;
        if let Some(token) = command.token_mut()
            && let Some(SecretId::Open(secret)) = &token.secret
        {
            let digest = remora_identity::digest_of_secret(secret);
            token.secret =
                Some(SecretId::Sealed { digest, sealed: EncryptedSecret(bytes::Bytes::new()) });
        }
        let decided =
            self.acl.decide(&command, When { index: 1, stamp: ClusterTime(0), level: self.level });
        let decided = decided.map_err(|error| ConsulError::internal(error.to_string()))?;
        decided.changes.iter().for_each(|change| self.acl.apply_change(change));
        Ok(())
    }
}
