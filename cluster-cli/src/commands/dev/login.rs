//! Sets up the dev cluster's registry account, whose password is stored in the data directory.

use std::path::{Path, PathBuf};

use credentials::new_robot_secret;
use domain::Role;
use proto::admin::{RequireLoginRequest, SetGrantRequest, SetPrincipalRequest};

use super::DATA_HINT;
use crate::commands::access::permissions::Permissions;
use crate::commands::access::rpc::{fetch_access, set_principal};
use crate::commands::role::set_role;
use crate::output::errln;
use crate::{Client, Endpoints, Failure, WRITE};

pub(crate) const USERNAME: &str = "dev";
/// Relative to the data directory.
const PASSWORD_FILE: &str = "login";

/// Creates the account if needed, and requires login unless `open` is set. The console needs the account in both cases.
/// Returns the path of the password file.
pub(crate) async fn configure(endpoints: &Endpoints, data: &Path, open: bool) -> Result<PathBuf, Failure> {
    let access = fetch_access(endpoints, None).await?;
    let path = data.join(PASSWORD_FILE);
    let account_exists = access.principals.iter().any(|principal| principal.name == USERNAME);
    if !account_exists || !path.exists() {
        let (secret, secret_hash) = new_robot_secret();
        atomic_file::write(&path, &secret).map_err(|error| Failure::io("write", &path, &error, DATA_HINT))?;
        let name = USERNAME.to_owned();
        let request = SetPrincipalRequest { name, is_new: !account_exists, kept: secret_hash, ..Default::default() };
        set_principal(endpoints, &request).await?;
        let permissions = Permissions { pull: true, push: true, delete: true, ..Permissions::default() };
        let grant = SetGrantRequest { grantee: USERNAME.to_owned(), actions: Some(permissions), ..Default::default() };
        // The response warns that no login is required yet, which the next step decides.
        endpoints.call(WRITE, &grant, Client::set_grant).await?;
    }
    if access.login_required == open {
        endpoints.call(WRITE, &RequireLoginRequest { required: !open }, Client::require_login).await?;
    }
    if let Err(failure) = set_role(endpoints, USERNAME, Role::Operate.name()).await {
        errln!("warning: {USERNAME} cannot change settings in the console: {}", failure.message);
    }
    Ok(path)
}
