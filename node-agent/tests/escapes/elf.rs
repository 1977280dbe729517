//! Assembles x86-64 ELF programs that make system calls in turn and exit with the first errno, or
//! with 0.
//!
//! For system calls that no busybox command makes. This way the suite needs neither a compiler on
//! the test machine nor `unsafe`.

/// A system call number and its arguments.
pub(crate) struct Call(pub(crate) i64, pub(crate) &'static [Argument]);

pub(crate) enum Argument {
    Number(i64),
    /// A pointer to these bytes, which are writable.
    Bytes(&'static [u8]),
}

const BASE: u64 = 0x40_0000;
const HEADERS_SIZE: usize = 64 + 56;
/// `mov` of a 64-bit immediate to rax, rdi, rsi, rdx, r10, r8 and r9.
const MOVES: [[u8; 2]; 7] = [
    [0x48, 0xb8],
    [0x48, 0xbf],
    [0x48, 0xbe],
    [0x48, 0xba],
    [0x49, 0xba],
    [0x49, 0xb8],
    [0x49, 0xb9],
];

/// The contents of the ELF file.
pub(crate) fn program(calls: &[Call]) -> Vec<u8> {
    let code_size = code(calls, 0).0.len();
    let (code, data) = code(calls, BASE + (HEADERS_SIZE + code_size) as u64);
    let size = (HEADERS_SIZE + code.len() + data.len()) as u64;
    let mut file = b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0".to_vec();
    // ET_EXEC, EM_X86_64, EV_CURRENT.
    file.extend([2, 0, 62, 0, 1, 0, 0, 0]);
    // Entry point, offset of program headers, no section headers.
    file.extend(
        [BASE + HEADERS_SIZE as u64, 64, 0]
            .iter()
            .flat_map(|word| word.to_le_bytes()),
    );
    file.extend([0, 0, 0, 0, 64, 0, 56, 0, 1, 0, 0, 0, 0, 0, 0, 0]);
    // One PT_LOAD segment with the whole file, readable, writable and executable.
    file.extend([1, 0, 0, 0, 7, 0, 0, 0]);
    file.extend(
        [0, BASE, BASE, size, size, 0x1000]
            .iter()
            .flat_map(|word| word.to_le_bytes()),
    );
    file.extend(code);
    file.extend(data);
    file
}

/// An i386 program that makes one system call with the argument 0, and exits with its negated
/// result.
pub(crate) fn program_32(number: u32) -> Vec<u8> {
    const HEADERS_SIZE: u32 = 52 + 32;
    // mov eax, number; xor ebx, ebx; int 0x80; sub ebx, eax; mov eax, 1 (exit); int 0x80
    let rest = [
        0x31, 0xdb, 0xcd, 0x80, 0x29, 0xc3, 0xb8, 1, 0, 0, 0, 0xcd, 0x80,
    ];
    let code = [&[0xb8][..], &number.to_le_bytes(), &rest].concat();
    let (base, size) = (BASE as u32, HEADERS_SIZE + code.len() as u32);
    let mut file = b"\x7fELF\x01\x01\x01\0\0\0\0\0\0\0\0\0".to_vec();
    // ET_EXEC and EM_386, then as above.
    let header = [
        3 << 16 | 2,
        1,
        base + HEADERS_SIZE,
        52,
        0,
        0,
        32 << 16 | 52,
        1,
        0,
    ];
    let segment = [1, 0, base, base, size, size, 5, 0x1000];
    file.extend(
        header
            .iter()
            .chain(&segment)
            .flat_map(|word| word.to_le_bytes()),
    );
    file.extend(code);
    file
}

/// Returns the instructions, and the data that they expect at `data_start`.
fn code(calls: &[Call], data_start: u64) -> (Vec<u8>, Vec<u8>) {
    let (mut code, mut data) = (Vec::new(), Vec::new());
    for Call(number, arguments) in calls {
        code.extend(MOVES[0]);
        code.extend(number.to_le_bytes());
        for (argument, register) in arguments.iter().zip(&MOVES[1..]) {
            code.extend(register);
            match argument {
                Argument::Number(number) => code.extend(number.to_le_bytes()),
                Argument::Bytes(bytes) => {
                    code.extend((data_start + data.len() as u64).to_le_bytes());
                    data.extend_from_slice(bytes);
                }
            }
        }
        // syscall; test rax, rax; jns +11
        code.extend([0x0f, 0x05, 0x48, 0x85, 0xc0, 0x79, 11]);
        // neg eax; mov edi, eax; mov eax, 60 (exit); syscall
        code.extend([0xf7, 0xd8, 0x89, 0xc7, 0xb8, 60, 0, 0, 0, 0x0f, 0x05]);
    }
    // xor edi, edi; mov eax, 60 (exit); syscall
    code.extend([0x31, 0xff, 0xb8, 60, 0, 0, 0, 0x0f, 0x05]);
    (code, data)
}
