//! SQLite's process-wide mutexes. Every allocation takes one, so a child that inherited it locked could open no file at all.

#![allow(unsafe_code, reason = "sqlx does not expose these functions of the library that it links")]

use std::ffi::{c_int, c_void};

use leasehold_core::fork::ForeignLocks;

/// `SQLITE_MUTEX_STATIC_` `OPEN`, `VFS1`, `PRNG`, `MAIN`, `LRU`, `PMEM` and `MEM`: the order in which SQLite nests them.
const STATIC_MUTEXES: [c_int; 7] = [4, 11, 5, 2, 6, 7, 3];

pub(crate) static SQLITE_MUTEXES: ForeignLocks = ForeignLocks { lock, unlock };

unsafe extern "C" {
    fn sqlite3_initialize() -> c_int;
    fn sqlite3_mutex_alloc(id: c_int) -> *mut c_void;
    fn sqlite3_mutex_enter(mutex: *mut c_void);
    fn sqlite3_mutex_leave(mutex: *mut c_void);
}

fn lock() {
    // SAFETY: any thread may call it at any time. It waits for an initialization that is under way.
    unsafe { sqlite3_initialize() };
    for id in STATIC_MUTEXES {
        // SAFETY: these IDs give static mutexes, or null, which SQLite ignores.
        unsafe { sqlite3_mutex_enter(sqlite3_mutex_alloc(id)) };
    }
}

fn unlock() {
    for id in STATIC_MUTEXES.into_iter().rev() {
        // SAFETY: this thread has entered them in `lock`.
        unsafe { sqlite3_mutex_leave(sqlite3_mutex_alloc(id)) };
    }
}
