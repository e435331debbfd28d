//! The results of a node's check of the registry's name.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    Delegation,
    NameServer,
    Address,
    RegistryPort,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckResult {
    Skipped,
    Ok,
    Warning,
    Failed,
}

#[derive(Clone, Debug)]
pub struct Finding {
    pub check: Check,
    pub result: CheckResult,
    /// The member that was checked, and its region. Empty for the delegation.
    pub member: String,
    pub region: String,
    pub message: String,
    /// What to do next. Empty if nothing needs to be done.
    pub hint: String,
}

#[derive(Clone, Debug, Default)]
pub struct Report {
    pub findings: Vec<Finding>,
    /// The members whose name servers the parent zone lists.
    pub delegated_members: Vec<String>,
}
