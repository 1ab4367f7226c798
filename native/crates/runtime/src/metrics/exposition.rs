//! Builds the Prometheus text exposition format. Samples may be added in any order; they are
//! grouped by metric family, below that family's `HELP` and `TYPE` lines.

use std::fmt::{Display, Write};

/// A metrics page under construction.
#[derive(Debug, Default)]
pub struct Exposition {
    /// The families, in order of first use.
    families: Vec<Family>,
}

#[derive(Debug)]
struct Family {
    name: &'static str,
    text: String,
}

impl Exposition {
    /// Adds a sample: a counter if `name` ends in `_total`, otherwise a gauge. `labels` has the
    /// form `key="value",…`, without braces.
    pub fn add(&mut self, name: &'static str, help: &str, labels: &str, value: impl Display) {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        let _ = writeln!(self.family(name, help, kind), "{name}{{{labels}}} {value}");
    }

    /// Returns the text of a family for appending samples, and creates the family if necessary.
    pub fn family(&mut self, name: &'static str, help: &str, kind: &str) -> &mut String {
        let existing = self.families.iter().position(|family| family.name == name);
        let index = existing.unwrap_or_else(|| {
            let text = format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
            self.families.push(Family { name, text });
            self.families.len() - 1
        });
        &mut self.families[index].text
    }

    /// Returns the finished page.
    pub fn text(self) -> String {
        self.families.into_iter().map(|family| family.text).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_grouped_by_family_under_one_header() {
        let mut out = Exposition::default();
        for disk in ["disk=\"1\"", "disk=\"2\""] {
            out.add("free_bytes", "Room.", disk, 5);
            out.add("folds_total", "Folds.", disk, 0.5);
        }
        let expected = "# HELP free_bytes Room.\n# TYPE free_bytes gauge\n\
            free_bytes{disk=\"1\"} 5\nfree_bytes{disk=\"2\"} 5\n\
            # HELP folds_total Folds.\n# TYPE folds_total counter\n\
            folds_total{disk=\"1\"} 0.5\nfolds_total{disk=\"2\"} 0.5\n";
        assert_eq!(out.text(), expected);
    }
}
