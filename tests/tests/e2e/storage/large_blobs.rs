//! Large blobs. The tests count bytes, to tell work that is bounded from work in proportion to the blob.

mod disk_window;
mod fixture;
mod last_byte;
mod late_readers;
mod limits;
mod owners;
mod relay;
mod restarts;
