//! Sets up the dev cluster's registry account, whose password is stored in the data directory.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use credentials::new_robot_secret;

use super::DATA_HINT;
use crate::client::Endpoints;
use crate::commands::access::permissions::Permissions;
use crate::commands::access::rpc::{PrincipalChange, fetch_access, send_require_login, set_principal};
use crate::commands::grant::set_grant;
use crate::failure::Failure;

pub(crate) const USERNAME: &str = "dev";
/// Relative to the data directory.
const PASSWORD_FILE: &str = "login";

/// Requires login and creates the account if needed, or allows anonymous access if `open` is set. Returns the path of
/// the password file, or `None` for an open registry.
pub(crate) async fn configure(endpoints: &Endpoints, data: &Path, open: bool) -> Result<Option<PathBuf>, Failure> {
    let access = fetch_access(endpoints, None).await?;
    if open {
        if access.login_required {
            send_require_login(endpoints, false).await?;
        }
        return Ok(None);
    }
    let path = data.join(PASSWORD_FILE);
    let account_exists = access.principals.iter().any(|principal| principal.name == USERNAME);
    if !account_exists || !path.exists() {
        let (secret, secret_hash) = new_robot_secret();
        write_secret(&path, &secret).map_err(|error| Failure::io("write", &path, &error, DATA_HINT))?;
        let change =
            PrincipalChange { is_new: !account_exists, stored_credential: secret_hash, ..PrincipalChange::default() };
        set_principal(endpoints, USERNAME, change).await?;
        let permissions = Permissions { pull: true, push: true, delete: true, admin: false };
        set_grant(endpoints, USERNAME, "", permissions, Vec::new()).await?;
    }
    if !access.login_required {
        send_require_login(endpoints, true).await?;
    }
    Ok(Some(path))
}

/// Writes `secret` to a new file that only its owner can read.
fn write_secret(path: &Path, secret: &str) -> io::Result<()> {
    fs::remove_file(path).or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?.write_all(secret.as_bytes())
}
