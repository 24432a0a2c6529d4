//! Results as JUnit XML, which CI systems display.

use std::fmt::{self, Write as _};
use std::time::Duration;

use crate::{FailureKind, Outcome, Row};

/// Returns the results as a JUnit XML document with one test suite, named `store`.
///
/// A failure's `type` is its [`FailureKind`]. The retries of a case are in its `system-out`.
pub fn junit(store: &str, rows: &[Row]) -> String {
    document(store, &rows.iter().map(Test::from).collect::<Vec<_>>())
}

/// One `testcase` element: a case, or a trial that only the test runner has.
pub(crate) struct Test<'a> {
    pub(crate) name: &'a str,
    pub(crate) outcome: &'a Outcome,
    pub(crate) took: Duration,
    pub(crate) failure: Option<FailureKind>,
    pub(crate) retries: &'a [String],
}

impl<'a> From<&'a Row> for Test<'a> {
    fn from(row: &'a Row) -> Self {
        Test {
            name: row.case.name,
            outcome: &row.outcome,
            took: row.took,
            failure: row.failure,
            retries: &row.retries,
        }
    }
}

pub(crate) fn document(store: &str, tests: &[Test<'_>]) -> String {
    let failures = tests.iter().filter(|test| matches!(test.outcome, Outcome::Failed(_))).count();
    let skipped = tests.iter().filter(|test| matches!(test.outcome, Outcome::Ignored(_))).count();
    let seconds = tests.iter().map(|test| test.took).sum::<Duration>().as_secs_f64();
    let (store, count) = (Escaped(store), tests.len());
    let cases: String = tests.iter().map(|test| element(&store, test)).collect();
    format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n  <testsuite name=\"{store}\" tests=\"{count}\" \
         failures=\"{failures}\" errors=\"0\" skipped=\"{skipped}\" time=\"{seconds:.3}\">\n{cases}  </testsuite>\n\
         </testsuites>\n"
    )
}

fn element(store: &Escaped<'_>, test: &Test<'_>) -> String {
    let result = match test.outcome {
        Outcome::Passed => String::new(),
        Outcome::Ignored(why) => format!("<skipped message=\"{}\"/>", Escaped(why)),
        Outcome::Failed(why) => format!(
            "<failure type=\"{}\" message=\"{}\">{}</failure>",
            test.failure.map_or("error", FailureKind::word),
            Escaped(why.lines().next().unwrap_or_default()),
            Escaped(why)
        ),
    };
    let retries = match test.retries {
        [] => String::new(),
        retries => format!("<system-out>{}</system-out>", Escaped(&retries.join("\n"))),
    };
    format!(
        "    <testcase classname=\"{store}\" name=\"{}\" time=\"{:.3}\">{result}{retries}</testcase>\n",
        Escaped(test.name),
        test.took.as_secs_f64()
    )
}

/// Text for an attribute value or an element.
struct Escaped<'a>(&'a str);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.chars().try_for_each(|c| match c {
            '&' => f.write_str("&amp;"),
            '<' => f.write_str("&lt;"),
            '>' => f.write_str("&gt;"),
            '"' => f.write_str("&quot;"),
            // A parser would normalise these to spaces or line feeds.
            '\t' | '\n' | '\r' => write!(f, "&#{};", u32::from(c)),
            // XML 1.0 forbids these, even as references.
            '\0'..='\u{1f}' | '\u{fffe}' | '\u{ffff}' => write!(f, "{}", c.escape_unicode()),
            _ => f.write_char(c),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CASES;

    #[test]
    fn a_parser_reads_back_what_was_written() {
        let text = "a <b> & \"c\" 'd' ]]> &amp; \t\u{e9}\u{1F402}\r\nsecond line";
        let mut retried = Row::new(&CASES[0], Outcome::Passed);
        retried.retries = vec![text.to_owned()];
        let mut failed = Row::new(&CASES[1], Outcome::Failed(format!("{text}\0\u{1b}\u{ffff}")));
        failed.failure = Some(FailureKind::Timing);
        let xml = junit(text, &[retried, failed, Row::new(&CASES[2], Outcome::Ignored(text.to_owned()))]);

        let document = roxmltree::Document::parse(&xml).expect("well-formed XML");
        let find = |tag| document.descendants().find(|node| node.has_tag_name(tag)).expect(tag);
        let suite = ["name", "tests", "failures", "skipped"].map(|name| find("testsuite").attribute(name));
        assert_eq!(suite, [text, "3", "1", "1"].map(Some));
        assert_eq!(find("system-out").text(), Some(text));
        assert_eq!(find("skipped").attribute("message"), Some(text));
        let failure = find("failure");
        assert_eq!(failure.parent().and_then(|case| case.attribute("name")), Some(CASES[1].name));
        assert_eq!(
            (failure.attribute("type"), failure.attribute("message")),
            (Some("timing"), text.lines().next())
        );
        assert_eq!(failure.text(), Some(&*format!(r"{text}\u{{0}}\u{{1b}}\u{{ffff}}")));
    }
}
