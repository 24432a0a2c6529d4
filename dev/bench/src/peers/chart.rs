//! The ratios of a comparison as a bar chart in SVG.

use std::fmt::Write as _;

use crate::report::{RATIO, Report};

const ROW: f64 = 24.0;
/// Where the bars begin, and the width of a ratio of one.
const LEFT: f64 = 400.0;
const UNIT: f64 = 110.0;
/// Longer bars are cut here.
const RATIO_MAX: f64 = 3.0;

/// One bar for each ratio, with a line where leasehold and the peer are level.
pub fn svg(report: &Report) -> String {
    let ratios: Vec<_> = report.lines().iter().filter(|line| line.unit == RATIO).collect();
    let (width, height) = (LEFT + UNIT * RATIO_MAX + 50.0, ROW * (ratios.len() as f64 + 1.5));
    let mut svg = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' font-family='sans-serif' font-size='13'>\n\
         <rect width='100%' height='100%' fill='white'/>\n"
    );
    for (row, line) in (1..).zip(ratios) {
        let (y, length) = (ROW * f64::from(row), UNIT * line.value.min(RATIO_MAX));
        let color = if line.value < 1.0 { "#d9772b" } else { "#2b6cb0" };
        // Writing to a string cannot fail.
        let _ = writeln!(
            svg,
            "<text x='{}' y='{}' text-anchor='end'>{}</text><rect x='{LEFT}' y='{y}' width='{length:.0}' height='17' fill='{color}'/>\
             <text x='{:.0}' y='{}'>{:.2}</text>",
            LEFT - 8.0,
            y + 13.0,
            line.what,
            LEFT + length.max(UNIT) + 6.0,
            y + 13.0,
            line.value,
        );
    }
    let level = LEFT + UNIT;
    svg + &format!(
        "<path d='M{level} 20V{height}' stroke='black' stroke-dasharray='3'/>\n\
         <text x='{level}' y='14' text-anchor='middle'>as fast as the peer</text>\n</svg>\n"
    )
}
