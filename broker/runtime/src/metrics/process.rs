//! The process as the kernel sees it, read from `/proc` at each scrape. Figures that cannot be read
//! are left out.

use std::{fs, time::Duration};

use metrics_exporter_prometheus::formatting::{write_help_line, write_type_line};
use rustix::process::{Resource, getrlimit};

use super::{scrape::Scrape, table};

/// Adds the figures of this process.
pub(super) fn scrape(scrape: &Scrape) {
    if let Ok(status) = fs::read_to_string("/proc/self/status") {
        for (field, metric, scale) in [
            ("VmRSS:", &table::PROCESS_RESIDENT, 1024),
            ("RssAnon:", &table::PROCESS_ANONYMOUS, 1024),
            ("VmSize:", &table::PROCESS_VIRTUAL, 1024),
            ("Threads:", &table::PROCESS_THREADS, 1),
        ] {
            if let Some(value) = status_field(&status, field) {
                scrape.gauge(metric, &[], value * scale);
            }
        }
    }
    if let Ok(descriptors) = fs::read_dir("/proc/self/fd") {
        scrape.gauge(&table::PROCESS_OPEN_FDS, &[], descriptors.count() as u64);
    }
    if let Some(limit) = getrlimit(Resource::Nofile).current {
        scrape.gauge(&table::PROCESS_MAX_FDS, &[], limit);
    }
    if let Ok(maps) = fs::read_to_string("/proc/self/maps") {
        let regions = maps.lines().count();
        scrape.gauge(&table::MMAP_REGIONS, &[], regions as u64);
    }
}

/// The CPU time in Prometheus' text format. The exporter's counters hold only whole numbers.
pub(super) fn render_cpu() -> Option<String> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    let seconds = cpu_time(&stat, rustix::param::clock_ticks_per_second())?.as_secs_f64();
    let table::Metric { name, help, kind, .. } = table::PROCESS_CPU;
    let mut head = String::new();
    write_help_line(&mut head, name, None, None, help);
    write_type_line(&mut head, name, None, None, kind.name());
    Some(format!("{head}{name} {seconds:.3}\n\n"))
}

/// User and system time of all threads.
fn cpu_time(stat: &str, ticks_per_second: u64) -> Option<Duration> {
    // The second field is the process name in parentheses, which may contain anything.
    let (_, fields) = stat.rsplit_once(')')?;
    let mut fields = fields.split_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(Duration::from_millis((user + system) * 1000 / ticks_per_second))
}

fn status_field(status: &str, field: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    line.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_keeps_fractions_of_a_second() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194304 90 0 0 0 130 7 0 0 20 0 1 0";
        assert_eq!(cpu_time(stat, 100), Some(Duration::from_millis(1_370)));
    }
}
