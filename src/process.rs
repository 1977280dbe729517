//! What every process of this program needs, whatever its command.
pub mod address;
pub mod allocator;
pub mod config_file;
pub mod logging;
pub mod notify;
pub mod program_text;
pub mod signals;
pub mod spellings;
