//! A machine's part in `kontiki upgrade`: it tries a new program, and installs it only if the
//! command confirms that the cluster is healthy with it.
//!
//! The [`endpoint`] in each server and agent answers the command's [`message`]s. It leaves the work
//! to a [`helper`] process of the installed program, which outlives the [`service`] and is outside
//! its sandbox. The helper [`stage`]s the program of a [`package`] beside the installed one, and
//! then [`guard`]s its trial. The installed file is untouched until the trial has passed, so a
//! crash or a power loss during it leads back to the old program without any code running. The
//! [`previous`] program stays for a rollback.

mod dpkg;
pub mod endpoint;
mod files;
mod guard;
pub mod helper;
pub mod limits;
pub mod message;
pub mod owner;
pub mod package;
pub mod previous;
pub mod program;
pub mod service;
mod stage;
mod subprocess;
