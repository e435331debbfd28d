//! Exceptions to findings. Operators change them. Other callers see those that can apply to their repositories.

use boxed::boxed;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::supply_chain::scan::exceptions::{
    self, ADVISORY_BYTES_MAX, PACKAGE_BYTES_MAX, REASON_BYTES_MAX, TTL_MS_MAX,
};
use crate::types::{
    ImportScanExceptionsRequest, ListScanExceptionsRequest, ListScanExceptionsResponse, NewScanException,
    ScanExceptionKey, SetScanExceptionsRequest,
};
use crate::{Change, Context, Error};

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct ExceptionName {
    /// Such as CVE-2099-0001.
    #[schemars(length(min = 1, max = ADVISORY_BYTES_MAX))]
    pub advisory: String,
    /// A repository prefix, `REPOSITORY@*` or `REPOSITORY@DIGEST`. Empty covers all repositories.
    pub scope: String,
    /// A name or a package URL. Without it, the exception covers all packages.
    #[schemars(length(max = PACKAGE_BYTES_MAX))]
    pub package: Option<String>,
}

impl From<ExceptionName> for ScanExceptionKey {
    fn from(ExceptionName { advisory, scope, package }: ExceptionName) -> ScanExceptionKey {
        ScanExceptionKey { advisory, scope, package: package.unwrap_or_default() }
    }
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct AddException {
    #[serde(flatten)]
    pub name: ExceptionName,
    /// Everyone who may see an affected image can read it.
    #[schemars(length(min = 1, max = REASON_BYTES_MAX))]
    pub reason: String,
    #[schemars(range(min = 1, max = TTL_MS_MAX))]
    pub ttl_ms: u64,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct ImportExceptions {
    /// The text of an OpenVEX document.
    pub document: String,
    /// A repository prefix, or `REPOSITORY@DIGEST`. No exception applies outside it. Empty covers all repositories.
    pub scope: String,
    #[schemars(range(min = 1, max = TTL_MS_MAX))]
    pub ttl_ms: u64,
}

#[boxed]
pub async fn list(context: &Context, request: ListScanExceptionsRequest) -> Result<ListScanExceptionsResponse, Error> {
    context.blocking(move |context| exceptions::page(context, &request)).await
}

#[boxed]
pub async fn add(context: &Context, AddException { name, reason, ttl_ms }: AddException) -> Result<Change, Error> {
    let ScanExceptionKey { advisory, scope, package } = name.into();
    let set = vec![NewScanException { advisory, scope, package, reason, ttl_ms, expires_at_ms: 0 }];
    context.run(&SetScanExceptionsRequest { set, remove: Vec::new() }).await
}

#[boxed]
pub async fn remove(context: &Context, name: ExceptionName) -> Result<Change, Error> {
    context.run(&SetScanExceptionsRequest { set: Vec::new(), remove: vec![name.into()] }).await
}

#[boxed]
pub async fn import(context: &Context, input: ImportExceptions) -> Result<Change, Error> {
    let ImportExceptions { document, scope, ttl_ms } = input;
    Ok(context.run(&ImportScanExceptionsRequest { document, scope, ttl_ms, dry_run: false }).await?.map(drop))
}
