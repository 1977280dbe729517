//! Shifts the wall clock of one process.
//!
//! Time namespaces do not cover the wall clock, and a preloaded library does not reach Go programs
//! such as etcd. But Go, glibc and musl all call `clock_gettime` in the vDSO. So this patches the
//! process's private copy of that function, through `/proc/PID/mem`. `gettimeofday`, `time` and the
//! kernel's timers keep the true time.

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Pid, Signal, getpid, kill_process};

const FUNCTION: &[u8] = b"__vdso_clock_gettime\0";
const JUMP_OPCODE: u8 = 0xe9;
const JUMP_BYTES: usize = 5;
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// # Errors
/// When this processor or this kernel does not allow the patch.
pub(in crate::verify) fn ensure_possible() -> Result<()> {
    ensure!(
        cfg!(target_arch = "x86_64"),
        "the kernel has one wall clock for all processes, and shifting it for one is written only for x86-64"
    );

    // Writing a byte as it is shows whether the kernel allows writes to code.
    let own = Vdso::of(getpid())?;
    own.layout()?;
    own.write(0, &own.read()?[..1])
}

/// Makes the process's wall clock differ from the machine's by `offset_s`, until the next call.
pub(in crate::verify) async fn shift(pid: Pid, offset_s: i32) -> Result<()> {
    // The process's own copy has lost its section headers to an earlier shift.
    let layout = Vdso::of(getpid())?.layout()?;
    let vdso = Vdso::of(pid)?;
    let entry = vdso.addresses.start + layout.function as u64;

    let patched = async {
        stop_outside(pid, entry + 1..entry + JUMP_BYTES as u64).await?;
        vdso.write(layout.spare, &replacement(offset_s))?;

        let distance = layout.spare as i32 - (layout.function + JUMP_BYTES) as i32;
        let jump = [&[JUMP_OPCODE][..], &distance.to_le_bytes()].concat();
        vdso.write(layout.function, &jump)
    };
    let patched = patched.await;

    kill_process(pid, Signal::CONT).context("cannot signal a member")?;
    patched.context("cannot shift a clock")
}

/// `clock_gettime` in x86-64: the system call, and then the offset if the clock is a wall clock.
fn replacement(offset_s: i32) -> Vec<u8> {
    let instructions: [&[u8]; 11] = [
        &[0xb8, 228, 0, 0, 0], // mov eax, SYS_clock_gettime
        &[0x0f, 0x05],         // syscall
        &[0x85, 0xc0],         // test eax, eax
        &[0x75, 16],           // jnz done
        &[0x85, 0xff],         // test edi, edi (CLOCK_REALTIME is 0)
        &[0x74, 5],            // jz shift
        &[0x83, 0xff, 5],      // cmp edi, CLOCK_REALTIME_COARSE
        &[0x75, 7],            // jne done
        &[0x48, 0x81, 0x06],   // shift: add qword [rsi], offset_s
        &offset_s.to_le_bytes(),
        &[0xc3], // done: ret
    ];
    instructions.concat()
}

/// Stops the process at a moment when none of its threads is about to execute these addresses.
async fn stop_outside(pid: Pid, overwritten: Range<u64>) -> Result<()> {
    let deadline = Instant::now() + STOP_TIMEOUT;
    loop {
        kill_process(pid, Signal::STOP).context("cannot signal a member")?;
        match program_counters(pid)? {
            Some(all) if !all.iter().any(|counter| overwritten.contains(counter)) => return Ok(()),
            Some(_) => kill_process(pid, Signal::CONT).context("cannot signal a member")?,
            None => {}
        }

        ensure!(Instant::now() < deadline, "the process does not stop");
        tokio::time::sleep(STOP_POLL_INTERVAL).await;
    }
}

/// `None` until all threads have stopped.
fn program_counters(pid: Pid) -> Result<Option<Vec<u64>>> {
    let of_thread = |thread: std::io::Result<fs::DirEntry>| {
        let dir = thread.ok()?.path();
        let status = fs::read_to_string(dir.join("status")).ok()?;
        status.contains("\nState:\tT").then_some(())?;

        // The line ends with the stack pointer and the program counter.
        let registers = fs::read_to_string(dir.join("syscall")).ok()?;
        let (_, counter) = registers.trim_end().rsplit_once(" 0x")?;
        u64::from_str_radix(counter, 16).ok()
    };
    let threads = fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero()))?;
    Ok(threads.map(of_thread).collect())
}

/// The vDSO of one process.
struct Vdso {
    memory: File,
    addresses: Range<u64>,
}

/// Offsets within the vDSO.
struct Layout {
    function: usize,
    /// The section headers, which no running program reads.
    spare: usize,
}

impl Vdso {
    fn of(pid: Pid) -> Result<Self> {
        let dir = format!("/proc/{}", pid.as_raw_nonzero());
        let maps = fs::read_to_string(format!("{dir}/maps"))
            .with_context(|| format!("cannot read {dir}/maps"))?;
        let addresses = |line: &str| {
            let (start, end) = line.split(' ').next()?.split_once('-')?;
            Some(u64::from_str_radix(start, 16).ok()?..u64::from_str_radix(end, 16).ok()?)
        };
        let line = maps.lines().find(|line| line.ends_with(" [vdso]"));

        let memory = File::options()
            .read(true)
            .write(true)
            .open(format!("{dir}/mem"));
        Ok(Self {
            memory: memory.with_context(|| format!("cannot open {dir}/mem"))?,
            addresses: line.and_then(addresses).context("the kernel has no vDSO")?,
        })
    }

    fn read(&self) -> Result<Vec<u8>> {
        let mut image = vec![0; (self.addresses.end - self.addresses.start) as usize];
        let read = self.memory.read_exact_at(&mut image, self.addresses.start);
        read.context("cannot read the vDSO")?;
        Ok(image)
    }

    fn write(&self, offset: usize, bytes: &[u8]) -> Result<()> {
        self.memory
            .write_all_at(bytes, self.addresses.start + offset as u64)
            .context("the kernel forbids writing to the vDSO (see proc_mem.force_override)")
    }

    fn layout(&self) -> Result<Layout> {
        Layout::parse(&self.read()?).context("the vDSO has no clock_gettime")
    }
}

impl Layout {
    /// The names of the fields are those of elf(5), for 64 bits.
    fn parse(image: &[u8]) -> Option<Self> {
        const SECTION_BYTES: usize = 64;
        const SYMBOL_BYTES: usize = 24;
        const SHT_DYNSYM: usize = 11;

        let field = |at: usize, bytes: usize| {
            let digits = image.get(at..at + bytes)?.iter().rev();
            Some(digits.fold(0, |number, digit| number << 8 | usize::from(*digit)))
        };
        let e_shoff = field(40, 8)?;
        let e_shnum = field(60, 2)?;
        let section = |index: usize| e_shoff + index * SECTION_BYTES;
        let sh_type = |section: usize| field(section + 4, 4);
        let sh_offset = |section: usize| field(section + 24, 8);
        let sh_size = |section: usize| field(section + 32, 8);
        let sh_link = |section: usize| field(section + 40, 4);
        let st_name = |symbol: usize| field(symbol, 4);
        let st_value = |symbol: usize| field(symbol + 8, 8);

        let mut sections = (0..e_shnum).map(section);
        let table = sections.find(|it| sh_type(*it) == Some(SHT_DYNSYM))?;
        let names = sh_offset(section(sh_link(table)?))?;
        let name = |symbol: usize| image.get(names + st_name(symbol)?..);

        let first = sh_offset(table)?;
        let mut symbols = (first..first + sh_size(table)?).step_by(SYMBOL_BYTES);
        let symbol = symbols.find(|it| name(*it).is_some_and(|name| name.starts_with(FUNCTION)))?;
        Some(Self {
            function: st_value(symbol).filter(|offset| *offset < e_shoff)?,
            spare: e_shoff,
        })
    }
}

#[cfg(all(test, target_arch = "x86_64"))]
mod tests {
    use std::process::Stdio;
    use std::time::SystemTime;

    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

    use super::*;

    const DAY_S: i32 = 86_400;
    const TELL_TIME: &str = "import sys, time\n\
        while sys.stdin.readline(): print(int(time.time()), int(time.monotonic()), flush=True)";

    #[tokio::test]
    async fn only_the_wall_clock_of_the_process_jumps() {
        ensure_possible().unwrap();
        let mut python = tokio::process::Command::new("python3")
            .args(["-c", TELL_TIME])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let pid = Pid::from_raw(python.id().unwrap().cast_signed()).unwrap();
        let mut input = python.stdin.take().unwrap();
        let mut output = BufReader::new(python.stdout.take().unwrap()).lines();
        let mut clocks = async || {
            input.write_all(b"\n").await.unwrap();
            let line = output.next_line().await.unwrap().unwrap();
            let (wall, monotonic) = line.split_once(' ').unwrap();
            [wall, monotonic].map(|seconds| seconds.parse::<f64>().unwrap())
        };
        let days = |seconds: f64| (seconds / f64::from(DAY_S)).round() as i32;

        let [_, started] = clocks().await;
        for offset_days in [3, -2, 0] {
            shift(pid, offset_days * DAY_S).await.unwrap();

            let [wall, monotonic] = clocks().await;
            let own = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
            assert_eq!(days(wall - own), offset_days);
            assert_eq!(days(monotonic - started), 0);
        }
    }
}
