//! What the stores of a test run promise, side by side: read from the reports that the suite prints at its end.

use crate::table;

/// The properties that set-ups of one store differ in, in the words of the reports.
const PROPERTIES: [&str; 4] = ["tokens survive", "expiry", "order", "waiting"];

/// A row for each store that any of these outputs reports on; none without one.
pub(crate) fn table(outputs: impl IntoIterator<Item = String>) -> Option<String> {
    let mut rows: Vec<Vec<String>> = outputs.into_iter().filter_map(|said| row(&said)).collect();
    if rows.is_empty() {
        return None;
    }
    rows.sort_unstable();
    let head = ["set-up"].into_iter().chain(PROPERTIES).chain(["not run"]);
    rows.insert(0, head.map(str::to_owned).collect());
    Some(table::format(&rows))
}

fn row(said: &str) -> Option<Vec<String>> {
    let mut lines = said.lines();
    let store = lines.find_map(|line| line.strip_suffix(" declares:"))?;
    let declared: Vec<&str> = lines.clone().map_while(|line| line.strip_prefix("  ")).collect();
    let promise = |property: &&str| {
        let line = declared.iter().find_map(|line| line.strip_prefix(property)?.strip_prefix(": "));
        // Behind it stands which cases have looked.
        let promise = line.and_then(|line| line.rsplit_once(" (")).map_or("-", |(promise, _)| promise);
        promise.to_owned()
    };
    let skipped = lines.find_map(|line| line.split_once(" cases skipped")).map_or("?", |(count, _)| count);
    let cells = PROPERTIES.iter().map(promise);
    Some([store.to_owned()].into_iter().chain(cells).chain([skipped.to_owned()]).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn promises_are_read_from_reports() {
        let report = "test a ... ok\nredis-x declares:\n  expiry: a time (tested by a/b_c)\n  \
                      tokens survive: nothing (but clocks) (declared, not tested)\n\
                      8 of 104 cases skipped:\n    8  a reason\n";
        let said = [report, "no report", "b declares:\n0 of 104 cases skipped\n"].map(str::to_owned);
        let table = table(said).expect("two reports");
        let rows: Vec<Vec<&str>> =
            table.lines().skip(2).map(|line| line.split('|').map(str::trim).collect()).collect();
        assert_eq!(
            rows,
            [
                ["", "b", "-", "-", "-", "-", "0 of 104", ""],
                ["", "redis-x", "nothing (but clocks)", "a time", "-", "-", "8 of 104", ""]
            ]
        );
        assert_eq!(super::table(["no report".to_owned()]), None);
    }
}
