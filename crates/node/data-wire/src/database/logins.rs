//! Checks, creates and disables the accounts with which apps log in.

use pontoon_database_engines::DatabaseLogin;
use pontoon_database_engines::scripts::Script;

use super::server::Call;
use super::{DatabaseServer, EngineError};

/// What [`DatabaseServer::ensure_login`] does if the login exists and is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExistingPassword {
    /// Someone may have replaced a leaked password by hand.
    Keep,
    Replace,
}

impl DatabaseServer {
    /// Whether the server accepts this login at the pod's address, where apps connect.
    ///
    /// # Errors
    /// If the attempt fails for a reason other than the user or password.
    pub async fn check_login(&self, login: &DatabaseLogin) -> Result<bool, EngineError> {
        let call = Call::new(Script::Admin, "check_login", "check a login");
        Ok(self.call_with_login(call, login, &self.address).await? == "accepted")
    }

    /// Changes the password of an existing account, and nothing else about it.
    ///
    /// # Errors
    /// If the account doesn't exist, or the server doesn't respond.
    pub async fn set_password(&self, login: &DatabaseLogin) -> Result<(), EngineError> {
        let call = Call::new(Script::Admin, "set_password", "set a password");
        self.call_with_login(call, login, "").await.map(drop)
    }

    /// Creates or enables a login with full access to the main database. All such logins share the
    /// objects that they create.
    ///
    /// # Errors
    /// If the server doesn't respond, or is read-only and needs a change.
    pub async fn ensure_login(
        &self,
        login: &DatabaseLogin,
        existing: ExistingPassword,
    ) -> Result<(), EngineError> {
        let mode = match existing {
            ExistingPassword::Keep => "keep",
            ExistingPassword::Replace => "replace",
        };
        let call = Call::new(Script::Admin, "ensure_login", "create a login");
        self.call_with_login(call, login, mode).await.map(drop)
    }

    /// Rejects new sessions of a login, if it exists. Open sessions continue.
    ///
    /// # Errors
    /// If the server doesn't respond.
    pub async fn disable_login(&self, user: &str) -> Result<(), EngineError> {
        let call = Call::new(Script::Admin, "disable_login", "disable a login");
        self.call(Call { arguments: &[user], ..call }).await.map(drop)
    }

    /// Closes the open sessions of a login.
    ///
    /// # Errors
    /// If the server doesn't respond.
    pub async fn end_sessions(&self, user: &str) -> Result<(), EngineError> {
        let call = Call::new(Script::Admin, "end_sessions", "end the sessions of a login");
        self.call(Call { arguments: &[user], ..call }).await.map(drop)
    }

    async fn call_with_login(
        &self,
        call: Call<'_>,
        login: &DatabaseLogin,
        argument: &str,
    ) -> Result<String, EngineError> {
        let arguments = [login.user.as_str(), argument];
        self.call(Call { arguments: &arguments, password: Some(&login.password.0), ..call }).await
    }
}
