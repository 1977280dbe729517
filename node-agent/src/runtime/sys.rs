//! System calls that neither std nor rustix offers as safe functions. The only module of the
//! project with `unsafe`.
//!
//! Each function wraps a single call; policy is elsewhere. A child that runs Rust code before
//! `execve` is sound only if its parent has a single thread, which [`SingleThreaded`] proves. Only
//! the shim does.

#![allow(unsafe_code)]

mod clock;
mod filter;
mod mount;
mod namespace;
mod packet;
mod process;
pub(crate) mod project;
mod socket;
mod trace;

use std::ffi::c_long;
use std::io;

pub(crate) use clock::is_clock_synchronised;
pub(super) use filter::{BpfInstruction, attach_device_program, load_device_program, load_seccomp};
pub(super) use mount::{MountAttributes, map_users_of_mount, set_mount_attributes};
pub use mount::{freeze_filesystem, thaw_filesystem};
pub(super) use namespace::{unshare, unshare_cgroup};
pub use namespace::{unshare_mounts_of_thread, unshare_network_of_thread, unshare_process};
pub(super) use packet::bind_packet_socket;
pub(super) use process::{
    Child, SingleThreaded, StringVector, clone_sibling, clone3, close_all_but, execve, fork,
    ignore_ended_children, join_new_session_keyring, kill_group, kill_pid, peek_ended_child,
    reset_signals, run_as_with_capabilities, signal_pidfd, take_stdin, watch_pidfd, watch_terminal,
};
pub(super) use socket::{attach_socket_filter, receive_descriptors};
pub(super) use trace::{SYSCALL_STOP, interrupt_tracee, resume_until_syscall, seize};

fn check(result: c_long) -> io::Result<c_long> {
    if result < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(result)
    }
}
