//! Gates: the requirements that an image must meet before a guarded tag moves to it, or before it is pulled.
//!
//! ```text
//! check       explains the verdict on one image
//! overrides   lets one digest pass for a limited time
//! settings    sets, lists and removes gates
//! weakening   what a change of a gate lets through
//! preview     the recently used images that a gate would refuse
//! ```

pub mod check;
pub mod overrides;
mod preview;
pub mod settings;
mod weakening;
