//! CPU time of the servers and bytes written to the disk, as reported by Linux.

use std::fs;

use anyhow::{Context, Result};

/// `USER_HZ`: the unit of CPU time in `/proc`. The same on every Linux system that Rust supports.
const TICKS_PER_S: f64 = 100.0;
const SECTOR_SIZE_BYTES: u64 = 512;

/// The processes and the disk to measure.
pub(crate) struct Servers {
    /// The leader is the first.
    pub(crate) pids: Vec<u32>,
    /// The device number of the disk, like `254:0`. The processes' own counters of written bytes
    /// are not used: if one block of a large page changes, they count the whole page.
    pub(crate) disk: Option<String>,
}

/// Totals since the processes and the machine were started.
pub(crate) struct Usage {
    pub(crate) load_cpu_s: f64,
    pub(crate) servers_cpu_s: f64,
    pub(crate) leader_cpu_s: f64,
    pub(crate) written_bytes: Option<u64>,
}

impl Usage {
    pub(crate) fn of(servers: &Servers) -> Result<Self> {
        Ok(Self {
            load_cpu_s: cpu_s(&[std::process::id()])?,
            servers_cpu_s: cpu_s(&servers.pids)?,
            leader_cpu_s: cpu_s(servers.pids.get(..1).unwrap_or_default())?,
            written_bytes: servers.disk.as_deref().map(written_bytes).transpose()?,
        })
    }
}

fn cpu_s(pids: &[u32]) -> Result<f64> {
    let mut sum = 0;
    for pid in pids {
        let path = format!("/proc/{pid}/stat");
        let stat = fs::read_to_string(&path)
            .with_context(|| format!("cannot read {path}: did a server end?"))?;
        sum += ticks(&stat).with_context(|| format!("{path} has no CPU times"))?;
    }
    Ok(f64::from(sum) / TICKS_PER_S)
}

/// User and system time. The process name before them is in parentheses and can contain spaces.
fn ticks(stat: &str) -> Option<u32> {
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace().skip(11);
    let user = fields.next()?;
    let system = fields.next()?;
    Some(user.parse::<u32>().ok()? + system.parse::<u32>().ok()?)
}

fn written_bytes(disk: &str) -> Result<u64> {
    let path = format!("/sys/dev/block/{disk}/stat");
    let stat = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    written_sectors(&stat)
        .map(|sectors| sectors * SECTOR_SIZE_BYTES)
        .with_context(|| format!("{path} has no written sectors"))
}

fn written_sectors(stat: &str) -> Option<u64> {
    stat.split_ascii_whitespace().nth(6)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_name_with_brackets_and_spaces_moves_no_field() {
        let stat = "7 (a) b (c) S 1 7 7 0 -1 4194560 153 0 0 0 250 50 9 9 20 0 1 0 5 6 7";
        assert_eq!(ticks(stat), Some(300));
    }

    #[test]
    fn sectors_are_those_written_not_those_read() {
        let stat = "  11  12  13  14  21  22  23  24  0  0  0  31  32  33  34  0  0\n";
        assert_eq!(written_sectors(stat), Some(23));
    }
}
