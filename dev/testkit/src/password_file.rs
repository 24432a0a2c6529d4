//! A password that changes, first on the server and then in the clients' file.

use std::sync::atomic::{AtomicU32, Ordering};

use crate::Scratch;

/// A file for `password_file`. It is removed on drop.
#[derive(Debug)]
pub struct PasswordFile {
    dir: Scratch,
    stem: String,
    generation: AtomicU32,
}

impl PasswordFile {
    /// Writes the first password. Each one is `stem` and a number.
    pub fn new(stem: &str) -> Self {
        let file =
            PasswordFile { dir: Scratch::in_memory(), stem: stem.to_owned(), generation: AtomicU32::new(0) };
        file.publish();
        file
    }

    /// Where it is, as the value of a URL's parameter.
    pub fn path(&self) -> String {
        self.dir.join("password").display().to_string()
    }

    /// The latest password, whether or not the file has it.
    pub fn latest(&self) -> String {
        format!("{}{}", self.stem, self.generation.load(Ordering::SeqCst))
    }

    /// Returns a new password, and leaves the old one in the file.
    pub fn rotate(&self) -> String {
        self.generation.fetch_add(1, Ordering::SeqCst);
        self.latest()
    }

    /// Puts the latest password into the file, in one step.
    ///
    /// # Panics
    /// If the file cannot be written.
    pub fn publish(&self) {
        let next = self.dir.join("next");
        std::fs::write(&next, self.latest())
            .and_then(|()| std::fs::rename(next, self.path()))
            .expect("a scratch file");
    }
}
