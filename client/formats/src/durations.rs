//! Formats durations for people.

use std::time::Duration;

/// A duration in its two largest units: `3d 4h`, `2m 5s`, `1.50s`, `12ms`.
pub fn duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    match seconds {
        86_400.. => format!("{}d {}h", seconds / 86_400, seconds % 86_400 / 3_600),
        3_600.. => format!("{}h {}m", seconds / 3_600, seconds % 3_600 / 60),
        60.. => format!("{}m {}s", seconds / 60, seconds % 60),
        1.. => format!("{:.2}s", duration.as_secs_f64()),
        0 if duration.is_zero() => "0s".to_owned(),
        0 if duration >= Duration::from_millis(1) => format!("{}ms", duration.as_millis()),
        0 => format!("{}us", duration.as_micros()),
    }
}

/// A duration as settings have it, in all its units: `7d`, `1d 30m`.
pub fn period(period: Duration) -> String {
    let seconds = period.as_secs();
    if seconds < 60 {
        return duration(period);
    }
    let counts = [seconds / 86_400, seconds % 86_400 / 3_600, seconds % 3_600 / 60, seconds % 60];
    let units = counts.into_iter().zip(['d', 'h', 'm', 's']).filter(|(count, _)| *count > 0);
    units.map(|(count, unit)| format!("{count}{unit}")).collect::<Vec<_>>().join(" ")
}
