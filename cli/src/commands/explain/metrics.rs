//! `leasehold explain metrics`: the table of figures.

use leasehold::metrics::METRICS;

pub(super) fn markdown() -> String {
    let mut page = String::from("| metric | kind | labels | description |\n|---|---|---|---|\n");
    for metric in METRICS {
        let labels = metric.labels.iter().map(|(name, values)| match values {
            [] => format!("`{name}`"),
            values => format!("`{name}`: {}", values.join(", ")),
        });
        let labels: Vec<String> = labels.collect();
        let (name, kind, help) = (metric.name, metric.kind.word(), metric.help);
        page.push_str(&format!("| `{name}` | {kind} | {} | {help} |\n", labels.join("; ")));
    }
    page
}
