//! What to do about an error. Each front end words it for its reader.

use std::borrow::Cow;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// A step that any reader can take. May be empty.
    Advice(Cow<'static, str>),
    /// A step that needs `cluster-cli`, and what a reader without a role can do instead.
    Command { text: Cow<'static, str>, instead: Option<Step> },
}

/// A step that the console and the API offer too. It is displayed for a reader without a role.
#[derive(Clone, Copy, Debug, derive_more::Display, PartialEq, Eq)]
pub enum Step {
    #[display("check the tag's history")]
    History,
    #[display("check the repository's list of tags")]
    Tags,
    #[display("check the name, and that you may pull from it")]
    Repositories,
    #[display("restore it from the trash")]
    Restore,
    #[display("check what is in the trash")]
    Trash,
    #[display("an admin of the namespace or an operator can check its policy")]
    Policy,
    #[display("check the namespace's list of webhooks")]
    Webhooks,
    #[display("check the webhook's settings and its receiver")]
    Receiver,
    #[display("check the name of the user or robot")]
    Accounts,
    #[display("choose another name, or renew the existing robot")]
    Renew,
    #[display("create a robot with a secret")]
    Secret,
}

impl Step {
    /// `text` says how an operator takes this step with `cluster-cli`.
    pub(crate) fn by(self, text: impl Into<Cow<'static, str>>) -> Remedy {
        Remedy::Command { text: text.into(), instead: Some(self) }
    }
}

impl Remedy {
    pub const fn fixed_command(text: &'static str) -> Remedy {
        Remedy::Command { text: Cow::Borrowed(text), instead: None }
    }

    pub fn command(text: impl Into<Cow<'static, str>>) -> Remedy {
        Remedy::Command { text: text.into(), instead: None }
    }
}

impl<T: Into<String>> From<T> for Remedy {
    fn from(advice: T) -> Remedy {
        Remedy::Advice(Cow::Owned(advice.into()))
    }
}
