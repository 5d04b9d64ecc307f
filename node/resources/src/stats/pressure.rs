//! Reads the kernel's pressure stall information, which says how long the processes of a cgroup waited for a resource. It is available with
//! cgroup v2.

use std::path::Path;

use serde_json::{Value, json};

/// The pressure stall information for one resource.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Pressure {
    /// The time during which at least one process was stalled, waiting for the resource. It is the `some` line of a pressure stall file.
    pub some: Stall,
    /// The time during which all processes were stalled at once, waiting for the resource. It is the `full` line of a pressure stall file.
    pub full: Stall,
}

/// Stall time: its share in percent over the last 10, 60 and 300 seconds, and its total in microseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Stall {
    avg10: f64,
    avg60: f64,
    avg300: f64,
    pub total: u64,
}

impl Pressure {
    pub(super) fn read(file: &Path) -> Option<Pressure> {
        let text = std::fs::read_to_string(file).ok()?;
        let line = |name| {
            let line = text.lines().find_map(|line| line.strip_prefix(name))?;
            let value = |key| {
                let mut fields = line.split(' ').filter_map(|field| field.split_once('='));
                fields.find(|(name, _)| *name == key).map(|(_, value)| value)
            };
            let average = |key| value(key).and_then(|v| v.parse().ok()).unwrap_or(0.0);
            Some(Stall {
                avg10: average("avg10"),
                avg60: average("avg60"),
                avg300: average("avg300"),
                total: value("total")?.parse().ok()?,
            })
        };
        Some(Pressure { some: line("some ")?, full: line("full ").unwrap_or_default() })
    }

    /// Returns the pressure stall information (PSI), with the values as the kernel reports them, in the JSON format of `/stats/summary`.
    pub fn json(&self) -> Value {
        let one = |stall: Stall| json!({"total": stall.total, "avg10": stall.avg10, "avg60": stall.avg60, "avg300": stall.avg300});
        json!({"some": one(self.some), "full": one(self.full)})
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pressure_stall_information_is_parsed() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let text =
            "some avg10=1.50 avg60=0.00 avg300=0.00 total=2500\nfull avg10=0.00 avg60=0.00 avg300=0.00 total=7\n";
        std::fs::write(file.path(), text).expect("written");
        let pressure = Pressure::read(file.path()).expect("pressure");
        assert_eq!((pressure.some.total, pressure.full.total), (2500, 7));
        assert_eq!(pressure.json()["some"]["avg10"], 1.5);
        assert_eq!(Pressure::read(Path::new("/nowhere")), None);
    }
}
