//! TLS, keys, hostile input, and the supply chain of images.

mod acme;
mod attacks;
mod blocks;
mod encryption_at_rest;
mod file_modes;
mod https;
mod invalid_config;
mod isolation;
mod peer_auth;
mod secrets;
mod supply_chain;
mod user_text;
