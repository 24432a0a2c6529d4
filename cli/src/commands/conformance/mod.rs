//! `leasehold conformance`: the suite against somebody's own server.

mod args;
#[cfg(feature = "conformance")]
mod suite;

pub(crate) use self::args::ConformanceArgs;
use crate::context::connect::Target;
use crate::output::exit::{Ending, Failure};

#[cfg(feature = "conformance")]
pub(crate) fn run(target: Target<'_>, args: &ConformanceArgs) -> Result<Ending, Failure> {
    suite::run(target, args)
}

#[cfg(not(feature = "conformance"))]
pub(crate) fn run(_: Target<'_>, _: &ConformanceArgs) -> Result<Ending, Failure> {
    Err(Failure::config("this command needs a build with the feature conformance; nothing was tested"))
}
