//! Signatures, gates and scanning, without cosign and Trivy. `tests/supply-chain` uses the real programs.

mod answers;
mod enforcement;
mod jobs;
mod management;
