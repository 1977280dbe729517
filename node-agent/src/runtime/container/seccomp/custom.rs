//! Compiles a seccomp profile in the format of the OCI runtime specification.
//!
//! As in runc, a 32-bit program is killed unless `architectures` names its ABI.

use std::collections::BTreeMap;

use libc::sock_filter;
use serde::Deserialize;
use serde_json::Value;

use super::abi::{ABIS, Abi};
use super::{FIRST_ARGUMENT, JUMP_AT_LEAST, JUMP_EQUAL, LOAD, RETURN, by_abi, instruction, skip};

/// Why a profile cannot be compiled.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProfileError {
    #[error(transparent)]
    Malformed(#[from] serde_json::Error),
    #[error("flags: {0} is not supported")]
    Flag(String),
    #[error("action {0} is not supported")]
    Action(String),
    #[error("includes and excludes are not supported")]
    Conditional,
    #[error("system calls have no argument {0}")]
    Argument(u32),
    #[error("unknown operator {0}")]
    Operator(String),
    #[error("too many rules for the kernel")]
    TooLarge,
}

pub(super) const JUMP_ABOVE: u16 = (libc::BPF_JMP | libc::BPF_JGT | libc::BPF_K) as u16;
const AND: u16 = (libc::BPF_ALU | libc::BPF_AND | libc::BPF_K) as u16;
const ARGUMENTS: u32 = 6;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Profile {
    default_action: String,
    default_errno_ret: Option<u16>,
    architectures: Option<Vec<String>>,
    flags: Option<Vec<String>>,
    syscalls: Option<Vec<Rule>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Rule {
    names: Vec<String>,
    action: String,
    errno_ret: Option<u16>,
    args: Option<Vec<Condition>>,
    /// Docker's extensions. Ignoring them would allow more than the author meant to.
    includes: Option<BTreeMap<String, Value>>,
    excludes: Option<BTreeMap<String, Value>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Condition {
    index: u32,
    op: String,
    #[serde(default)]
    value: u64,
    #[serde(default)]
    value_two: u64,
}

pub(super) fn compile(json: &str) -> Result<Vec<sock_filter>, ProfileError> {
    let profile: Profile = crate::go_json::from_slice(json.as_bytes())?;
    if let Some(flag) = profile
        .flags
        .iter()
        .flatten()
        .find(|flag| *flag != "SECCOMP_FILTER_FLAG_TSYNC")
    {
        return Err(ProfileError::Flag(flag.clone()));
    }

    let is_named = |abi: &str| {
        profile
            .architectures
            .iter()
            .flatten()
            .any(|name| name == abi)
    };
    // The machine's own ABI is always included.
    let abis = ABIS
        .iter()
        .take(1)
        .chain(ABIS.iter().skip(1).filter(|abi| is_named(abi.name)));
    let codes = abis
        .map(|abi| Ok((abi, profile.compile(abi)?)))
        .collect::<Result<Vec<_>, ProfileError>>()?;

    // As on a kernel without that ABI, which is the usual kind.
    let for_x32 = if is_named("SCMP_ARCH_X32") {
        libc::SECCOMP_RET_ERRNO | libc::ENOSYS.cast_unsigned()
    } else {
        libc::SECCOMP_RET_KILL_PROCESS
    };
    let program = by_abi(codes.into_iter(), for_x32);
    if program.len() > libc::BPF_MAXINSNS as usize {
        return Err(ProfileError::TooLarge);
    }
    Ok(program)
}

impl Profile {
    fn compile(&self, abi: &Abi) -> Result<Vec<sock_filter>, ProfileError> {
        let otherwise = verdict(&self.default_action, self.default_errno_ret)?;
        let numbers: BTreeMap<_, _> = (abi.calls)()
            .into_iter()
            .map(|(number, name)| (name, number))
            .collect();

        let mut calls: BTreeMap<u32, Vec<sock_filter>> = BTreeMap::new();
        for rule in self.syscalls.iter().flatten() {
            let code = rule.compile()?;
            // Profiles also name the calls of other architectures.
            for number in rule
                .names
                .iter()
                .filter_map(|name| numbers.get(name.as_str()))
            {
                calls.entry(*number).or_default().extend(&code);
            }
        }

        let mut program = Vec::new();
        let newest = calls.keys().next_back().copied();
        for (number, code) in calls {
            program.extend([instruction(JUMP_EQUAL, number, 1, 0), skip(code.len() + 1)]);
            program.extend(code.into_iter().chain([otherwise]));
        }

        // As in runc: libc has a fallback for calls that are newer than the profile, but only uses
        // it after ENOSYS.
        let is_permissive = matches!(
            self.default_action.as_str(),
            "SCMP_ACT_ALLOW" | "SCMP_ACT_LOG" | "SCMP_ACT_TRACE"
        );
        if let Some(newest) = newest
            && !is_permissive
        {
            let unknown = verdict("SCMP_ACT_ERRNO", Some(libc::ENOSYS as u16))?;
            program.extend([instruction(JUMP_ABOVE, newest, 0, 1), unknown]);
        }
        program.push(otherwise);
        Ok(program)
    }
}

impl Rule {
    /// Returns the rule's verdict, or falls through.
    fn compile(&self) -> Result<Vec<sock_filter>, ProfileError> {
        if self
            .includes
            .iter()
            .chain(&self.excludes)
            .any(|conditions| !conditions.is_empty())
        {
            return Err(ProfileError::Conditional);
        }

        let verdict = verdict(&self.action, self.errno_ret)?;
        let conditions = self.args.as_deref().unwrap_or_default();
        // As in runc, conditions are alternatives if two of them are on the same argument.
        if (0..ARGUMENTS)
            .any(|index| conditions.iter().filter(|each| each.index == index).count() > 1)
        {
            let each = conditions
                .iter()
                .map(|condition| condition.guard(vec![verdict]));
            return Ok(each.collect::<Result<Vec<_>, _>>()?.concat());
        }

        conditions
            .iter()
            .try_fold(vec![verdict], |code, condition| condition.guard(code))
    }
}

impl Condition {
    /// Runs `code` only if the condition holds. BPF compares the two halves of an argument
    /// separately.
    fn guard(&self, code: Vec<sock_filter>) -> Result<Vec<sock_filter>, ProfileError> {
        if self.index >= ARGUMENTS {
            return Err(ProfileError::Argument(self.index));
        }

        let (jump, is_negated) = match self.op.as_str() {
            "SCMP_CMP_EQ" | "SCMP_CMP_MASKED_EQ" => (JUMP_EQUAL, false),
            "SCMP_CMP_NE" => (JUMP_EQUAL, true),
            "SCMP_CMP_GT" => (JUMP_ABOVE, false),
            "SCMP_CMP_LE" => (JUMP_ABOVE, true),
            "SCMP_CMP_GE" => (JUMP_AT_LEAST, false),
            "SCMP_CMP_LT" => (JUMP_AT_LEAST, true),
            other => return Err(ProfileError::Operator(other.to_owned())),
        };

        let is_masked = self.op == "SCMP_CMP_MASKED_EQ";
        let (mask, value) = if is_masked {
            (self.value, self.value_two & self.value)
        } else {
            (u64::MAX, self.value)
        };
        let high = |number: u64| (number >> 32) as u32;
        let offset = FIRST_ARGUMENT + 8 * self.index;

        // Distances from the last comparison: 0 skips the code, 1 runs it.
        let (yes, no) = if is_negated { (0, 1) } else { (1, 0) };
        let above = if jump == JUMP_EQUAL { no } else { yes };
        // The upper half decides, unless it is equal.
        let test = [
            instruction(LOAD, offset + 4, 0, 0),
            instruction(AND, high(mask), 0, 0),
            instruction(JUMP_ABOVE, high(value), 4 + above, 0),
            instruction(JUMP_EQUAL, high(value), 0, 3 + no),
            instruction(LOAD, offset, 0, 0),
            instruction(AND, mask as u32, 0, 0),
            instruction(jump, value as u32, yes, no),
            skip(code.len()),
        ];
        Ok([&test[..], &code].concat())
    }
}

fn verdict(action: &str, errno: Option<u16>) -> Result<sock_filter, ProfileError> {
    let errno = errno.map_or(libc::EPERM.cast_unsigned(), u32::from);
    let value = match action {
        "SCMP_ACT_ALLOW" => libc::SECCOMP_RET_ALLOW,
        "SCMP_ACT_LOG" => libc::SECCOMP_RET_LOG,
        "SCMP_ACT_ERRNO" => libc::SECCOMP_RET_ERRNO | errno,
        "SCMP_ACT_TRACE" => libc::SECCOMP_RET_TRACE | errno,
        "SCMP_ACT_TRAP" => libc::SECCOMP_RET_TRAP,
        "SCMP_ACT_KILL" | "SCMP_ACT_KILL_THREAD" => libc::SECCOMP_RET_KILL_THREAD,
        "SCMP_ACT_KILL_PROCESS" => libc::SECCOMP_RET_KILL_PROCESS,
        other => return Err(ProfileError::Action(other.to_owned())),
    };
    Ok(instruction(RETURN, value, 0, 0))
}

#[cfg(test)]
mod tests {
    use rustix::fs::SeekFrom;
    use serde_json::json;

    use super::*;

    const PIVOT: u64 = 5 << 32 | 5;

    /// Marks the offsets around `PIVOT` to which the kernel refuses to seek under these conditions.
    fn denied(conditions: &[(&str, u64)]) -> String {
        let condition = |(op, value): &(&str, u64)| json!({"index": 1, "op": format!("SCMP_CMP_{op}"), "value": value, "valueTwo": 9});
        let args = Vec::from_iter(conditions.iter().map(condition));
        let rule = json!({"names": ["lseek", "_llseek"], "action": "SCMP_ACT_ERRNO", "args": args});
        let program =
            compile(&json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [rule]}).to_string())
                .unwrap();
        let filtered = move || {
            let file = std::fs::File::open("/dev/null").unwrap();
            rustix::thread::set_no_new_privs(true).unwrap();
            crate::runtime::sys::load_seccomp(&program).unwrap();
            let mark = |offset| {
                if rustix::fs::seek(&file, SeekFrom::Start(offset)).is_err() {
                    'x'
                } else {
                    '-'
                }
            };
            String::from_iter([9, PIVOT - 1, PIVOT, PIVOT + 1, 6 << 32].map(mark))
        };
        std::thread::spawn(filtered).join().unwrap()
    }

    #[test]
    fn conditions_compare_all_64_bits() {
        let each = ["EQ", "NE", "GT", "GE", "LT", "LE"].map(|op| denied(&[(op, PIVOT)]));
        assert_eq!(each, ["--x--", "xx-xx", "---xx", "--xxx", "xx---", "xxx--"]);
        assert_eq!(denied(&[("MASKED_EQ", 1)]), "x-x--");
        assert_eq!(denied(&[("EQ", 9), ("GT", PIVOT)]), "x--xx");
        assert_eq!(denied(&[]), "xxxxx");
    }
}
