//! Clients attached to containers. Each has its own pipes, into which the shim copies what it
//! writes to the log.
//!
//! A client that reads slowly slows the container down, as with other runtimes: losing output would
//! be worse.

#![allow(clippy::disallowed_methods)]

use std::os::fd::OwnedFd;
use std::time::SystemTime;

use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::io::Errno;
use rustix::pipe::{PipeFlags, pipe_with};

use super::Shim;
use super::running::Output;
use crate::runtime::error::{Stage, StartError};
use crate::runtime::journal::exit_of;
use crate::runtime::limits::ATTACHMENTS_PER_POD_MAX;
use crate::runtime::plan::Exit;
use crate::runtime::protocol::{Answer, Message, Stream};

#[derive(Debug)]
pub(super) struct Attachment {
    /// Number of the request.
    pub(super) session: u64,
    /// First token of the container.
    container: u64,
    copies: [Option<Copy>; 2],
    /// Of the container, once it has exited.
    exit: Option<Exit>,
}

impl Attachment {
    fn is_flushed(&self) -> bool {
        self.copies
            .iter()
            .flatten()
            .all(|copy| copy.unsent.is_empty())
    }
}

/// The write end of a client's pipe.
#[derive(Debug)]
struct Copy {
    pipe: OwnedFd,
    unsent: Vec<u8>,
}

impl Copy {
    /// Returns false if the client has closed its end.
    fn flush(&mut self) -> bool {
        while !self.unsent.is_empty() {
            match rustix::io::write(&self.pipe, &self.unsent) {
                Ok(length) => drop(self.unsent.drain(..length)),
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => return true,
                Err(_) => return false,
            }
        }
        true
    }
}

fn index(output: Output) -> usize {
    match output {
        Output::Stdout => 0,
        Output::Stderr => 1,
    }
}

impl Shim {
    pub(super) fn attach(
        &mut self,
        session: u64,
        name: &str,
        with_stdin: bool,
    ) -> Result<(), Answer> {
        let failed = |message: String| Answer::NotStarted(StartError::new(Stage::Stdio, message));
        if self.attachments.len() >= ATTACHMENTS_PER_POD_MAX {
            return Err(failed(
                "too many clients are attached to the pod's containers".to_owned(),
            ));
        }
        let Some((container, plan)) = self.container(name) else {
            return Err(self.not_running(name));
        };

        let has_terminal = plan.tty;
        let ends_with_stdin = plan.tty || !plan.stdin_once;
        let with_stdin = with_stdin && plan.stdin;
        let container = container.key.clone();
        let token = self.next_token;
        self.next_token += 4;
        let opened = self.open_copies(token, has_terminal);
        let (copies, mut streams) =
            opened.map_err(|error| failed(format!("cannot open a pipe: {error}")))?;

        let (first, running) = self
            .running
            .iter_mut()
            .find(|(_, running)| running.key == container)
            .expect("invariant: the container was found above");
        if with_stdin {
            let stdin = running.share_stdin(ends_with_stdin);
            let stdin = stdin
                .map_err(|error| failed(format!("cannot share the container's stdin: {error}")))?;
            let kind = if has_terminal {
                Stream::Terminal
            } else {
                Stream::Stdin
            };
            streams.extend(stdin.map(|stdin| (kind, stdin)));
        }

        self.attachments.insert(
            token,
            Attachment {
                session,
                container: *first,
                copies,
                exit: None,
            },
        );

        let (streams, descriptors) = streams.into_iter().unzip();
        let answer = Answer::Session {
            streams,
            ends_with_stdin,
        };
        self.send_with(
            &Message::Reply {
                number: session,
                answer,
            },
            descriptors,
        );
        Ok(())
    }

    /// Opens a pipe per output. The shim learns through epoll when the client closes it.
    #[allow(clippy::type_complexity, reason = "used once")]
    fn open_copies(
        &self,
        token: u64,
        has_terminal: bool,
    ) -> Result<([Option<Copy>; 2], Vec<(Stream, OwnedFd)>), Errno> {
        let open = |output: Output| {
            let (read, pipe) = pipe_with(PipeFlags::CLOEXEC)?;
            rustix::io::ioctl_fionbio(&pipe, true)?;
            // Without flags, epoll still reports an error, which is a closed read end.
            epoll::add(
                &self.epoll,
                &pipe,
                EventData::new_u64(token + output as u64),
                EventFlags::empty(),
            )?;
            Ok((
                Copy {
                    pipe,
                    unsent: Vec::new(),
                },
                read,
            ))
        };

        let (stdout, stdout_read) = open(Output::Stdout)?;
        let mut streams = vec![(Stream::Stdout, stdout_read)];
        let mut copies = [Some(stdout), None];
        if !has_terminal {
            let (stderr, stderr_read) = open(Output::Stderr)?;
            streams.push((Stream::Stderr, stderr_read));
            copies[1] = Some(stderr);
        }
        Ok((copies, streams))
    }

    /// Passes output of a container on. Stops reading from it if a client's pipe is full.
    pub(super) fn copy_output(&mut self, container: u64, output: Output, bytes: &[u8]) {
        let Self {
            attachments, epoll, ..
        } = self;
        let mut is_blocked = false;
        for (token, attachment) in attachments
            .iter_mut()
            .filter(|(_, attachment)| attachment.container == container)
        {
            let slot = &mut attachment.copies[index(output)];
            if let Some(copy) = slot {
                copy.unsent.extend_from_slice(bytes);
                is_blocked |= settle(slot, epoll, token + output as u64);
            }
        }

        if is_blocked && let Some(running) = self.running.get_mut(&container) {
            running.pause(output, &self.epoll);
        }
    }

    /// A client's pipe has room again, or the client has closed it.
    pub(super) fn handle_attachment(&mut self, token: u64, flags: EventFlags) {
        // Tokens come in blocks of four: the two low bits name the stream.
        let first = token & !3;
        let output = if token & 3 == Output::Stdout as u64 {
            Output::Stdout
        } else {
            Output::Stderr
        };
        let Some(attachment) = self.attachments.get_mut(&first) else {
            return;
        };

        let container = attachment.container;
        let slot = &mut attachment.copies[index(output)];
        if flags.contains(EventFlags::ERR) {
            close(slot, &self.epoll);
        } else {
            settle(slot, &self.epoll, token);
        }

        if attachment.copies.iter().all(Option::is_none) {
            self.detach(first);
        } else if attachment.is_flushed()
            && let Some(exit) = attachment.exit.clone()
        {
            self.end_attachment(first, exit);
        }
        self.resume(container, output);
    }

    /// Reads a container's output again if no client holds it up.
    fn resume(&mut self, container: u64, output: Output) {
        let mut attachments = self
            .attachments
            .values()
            .filter(|attachment| attachment.container == container);
        let is_blocked = attachments.any(|attachment| {
            attachment.copies[index(output)]
                .as_ref()
                .is_some_and(|copy| !copy.unsent.is_empty())
        });
        if !is_blocked && let Some(running) = self.running.get_mut(&container) {
            running.resume(output, &self.epoll, container);
        }
    }

    /// Ends an attachment whose client is no longer interested.
    pub(super) fn detach(&mut self, token: u64) {
        let now = SystemTime::now();
        self.end_attachment(token, exit_of(Some(0), None, false, now, now));
    }

    fn end_attachment(&mut self, token: u64, exit: Exit) {
        let Some(mut attachment) = self.attachments.remove(&token) else {
            return;
        };

        attachment
            .copies
            .iter_mut()
            .for_each(|copy| close(copy, &self.epoll));
        for output in [Output::Stdout, Output::Stderr] {
            self.resume(attachment.container, output);
        }

        self.send(&Message::SessionEnded {
            session: attachment.session,
            exit,
        });
    }

    /// Ends the attachments to an exited container. Those that have not read everything follow
    /// later.
    pub(super) fn end_attachments(&mut self, container: u64, exit: &Exit) {
        let mut ended = Vec::new();
        for (token, attachment) in self
            .attachments
            .iter_mut()
            .filter(|(_, attached)| attached.container == container)
        {
            attachment.exit = Some(exit.clone());
            if attachment.is_flushed() {
                ended.push(*token);
            }
        }

        ended
            .into_iter()
            .for_each(|token| self.end_attachment(token, exit.clone()));
    }
}

/// Writes what the pipe accepts, and waits for room for the rest. Returns true if there is a rest.
fn settle(slot: &mut Option<Copy>, epoll: &OwnedFd, token: u64) -> bool {
    let Some(copy) = slot else { return false };
    let flags = match copy.flush() {
        true if copy.unsent.is_empty() => EventFlags::empty(),
        true => EventFlags::OUT,
        false => {
            close(slot, epoll);
            return false;
        }
    };

    if epoll::modify(epoll, &copy.pipe, EventData::new_u64(token), flags).is_err() {
        close(slot, epoll);
        return false;
    }
    flags.contains(EventFlags::OUT)
}

/// Removes the pipe from the epoll set explicitly: a process that is just being cloned may still
/// hold a copy.
fn close(slot: &mut Option<Copy>, epoll: &OwnedFd) {
    if let Some(copy) = slot.take() {
        let _ = epoll::delete(epoll, &copy.pipe);
    }
}
