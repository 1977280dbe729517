//! Attaches classic BPF to an interface, as `tc filter add … bpf direct-action bytecode` does.

use std::io;

use super::{CREATE, Encoder, Netlink};

// From linux/pkt_sched.h and linux/pkt_cls.h.
const HOOKS_HANDLE: u32 = 0xffff_0000;
const HOOKS_PARENT: u32 = 0xffff_fff1;
const PROGRAM_LENGTH: u16 = 4;
const PROGRAM: u16 = 5;
const FLAGS: u16 = 8;
const DIRECT_ACTION: u32 = 1;

const FILTER_HANDLE: u32 = 1;
/// The highest priority, and all protocols.
const FILTER_INFO: u32 = 1 << 16 | (libc::ETH_P_ALL as u16).to_be() as u32;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Passage {
    Ingress,
    Egress,
}

impl Netlink {
    /// Adds the queueing discipline `clsact`, unless the interface has it.
    pub(crate) fn add_filter_hooks(&mut self, interface: u32) -> io::Result<()> {
        let header = [interface, HOOKS_HANDLE, HOOKS_PARENT, 0];
        self.create_unless_present(request(libc::RTM_NEWQDISC, header, "clsact"))
    }

    /// Adds a program that returns `TC_ACT_*`, unless the passage has one already.
    pub(crate) fn add_filter(
        &mut self,
        interface: u32,
        passage: Passage,
        program: &[libc::sock_filter],
    ) -> io::Result<()> {
        let parent = match passage {
            Passage::Ingress => 0xffff_fff2,
            Passage::Egress => 0xffff_fff3,
        };
        let header = [interface, FILTER_HANDLE, parent, FILTER_INFO];
        let length = u16::try_from(program.len()).map_err(io::Error::other)?;

        let mut request = request(libc::RTM_NEWTFILTER, header, "bpf");
        request.nested(libc::TCA_OPTIONS, |options| {
            options.attribute(FLAGS, &DIRECT_ACTION.to_ne_bytes());
            options.attribute(PROGRAM_LENGTH, &length.to_ne_bytes());
            options.nested(PROGRAM, |code| {
                for step in program {
                    code.raw(&step.code.to_ne_bytes());
                    code.raw(&[step.jt, step.jf]);
                    code.raw(&step.k.to_ne_bytes());
                }
            });
        });
        self.create_unless_present(request)
    }

    fn create_unless_present(&mut self, request: Encoder) -> io::Result<()> {
        match self.exchange(request) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            result => result,
        }
    }
}

/// `header` is a `struct tcmsg` without its family: interface, handle, parent and info.
fn request(message: u16, header: [u32; 4], kind: &str) -> Encoder {
    let mut request = Encoder::new(message, CREATE);
    request.raw(&[0; 4]);
    request.raw(header.map(u32::to_ne_bytes).as_flattened());
    request.string(libc::TCA_KIND, kind);
    request
}
