//! What teams do without an operator: namespaces, accounts, tags and the contents of images.

mod access;
mod contents;
mod declarative;

mod hints;
mod hooks;
mod namespaces;
mod policy;
mod tags;
