//! Logins with a password, and the secrets of tokens. Only a server has the hashes and the keys.

use zeroize::Zeroizing;

use remora_access::{Caller, Level, RequiredPermission, Resource};
use remora_model::AclId;

use super::Server;
use crate::peer::messages::auth::LoginError;
use crate::peer::retry;

impl Server {
    /// Reads the newest acknowledged state first, so that an old password is rejected at once.
    pub async fn login(
        &self,
        name: &str,
        password: Zeroizing<String>,
    ) -> Result<String, LoginError> {
        let state = retry::read(self, &self.replica).await?;
        self.authenticator.login(&state, name, password).await
    }

    pub fn reveal(&self, accessor: AclId, caller: &Caller) -> Option<Zeroizing<String>> {
        let state = self.replica.snapshot();
        state.authorize(caller, RequiredPermission::Rule(Resource::Acl, "", Level::Write)).ok()?;
        self.authenticator.open(state.secret(accessor)?)
    }
}
