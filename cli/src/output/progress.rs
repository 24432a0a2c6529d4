//! A line on a terminal that shows that a long scan is still under way.

use std::io::{IsTerminal, Write};
use std::pin::pin;
use std::time::Duration;

use leasehold::BackendContext;

/// Work that ends sooner shows nothing.
const SHOWN_EVERY: Duration = Duration::from_secs(1);

/// What `list`, `top`, `watch` and `supervise` are doing.
pub(crate) const LISTING: &str = "listing leases";

/// Runs `work`. If stderr is a terminal, it shows `doing` and the elapsed time until the work ends or is dropped.
pub(crate) async fn with_progress<T>(
    context: &BackendContext,
    doing: &str,
    work: impl Future<Output = T>,
) -> T {
    with_progress_if(true, context, doing, work).await
}

/// As [`with_progress`], for a command that polls: only its first scan keeps the user waiting.
pub(crate) async fn with_progress_if<T>(
    is_awaited: bool,
    context: &BackendContext,
    doing: &str,
    work: impl Future<Output = T>,
) -> T {
    let is_dumb = || std::env::var_os("TERM").is_some_and(|term| term == "dumb");
    if !is_awaited || !std::io::stderr().is_terminal() || is_dumb() {
        return work.await;
    }
    let (began, mut work, mut line) = (context.now(), pin!(work), Line { is_shown: false });
    loop {
        if let Some(done) = context.timeout(SHOWN_EVERY, work.as_mut()).await {
            return done;
        }
        line.show(&format!("leasehold: {doing} ({}s)", context.now().since(began).as_secs()));
    }
}

/// Erased when it is dropped.
struct Line {
    is_shown: bool,
}

impl Line {
    /// The cursor returns to the first column, so that other output overwrites the line.
    fn show(&mut self, text: &str) {
        self.is_shown = true;
        let _ = write!(std::io::stderr(), "\x1b[K{text}\r");
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        if self.is_shown {
            let _ = write!(std::io::stderr(), "\x1b[K");
        }
    }
}
