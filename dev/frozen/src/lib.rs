//! The Rust programs of the last release's manual, as documentation tests.

#[cfg(doctest)]
#[doc = include_str!("../rust.md")]
struct Programs;
