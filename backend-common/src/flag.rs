//! At most one background task of a kind.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Raised while a task runs of which there must be only one.
#[derive(Debug, Default)]
pub struct Flag(Arc<AtomicBool>);

/// Lowers its [`Flag`] when dropped, so also when the task panics or its runtime shuts down.
#[derive(Debug)]
pub struct Raised(Arc<AtomicBool>);

impl Flag {
    /// Raises the flag; `None` if it is raised already.
    pub fn raise(&self) -> Option<Raised> {
        (!self.0.swap(true, Ordering::AcqRel)).then(|| Raised(Arc::clone(&self.0)))
    }
}

impl Drop for Raised {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_that_panics_lets_the_next_one_begin() {
        let flag = Flag::default();
        let raised = flag.raise().expect("nothing is under way");
        assert!(flag.raise().is_none(), "one at a time");
        let task = std::thread::spawn(move || {
            let _raised = raised;
            std::panic::resume_unwind(Box::new("a task"));
        });
        assert!(task.join().is_err());
        assert!(flag.raise().is_some(), "none ever begins again");
    }
}
