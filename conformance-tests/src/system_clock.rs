//! Sets the system's wall clock ahead for the threads of one client, and for nothing else.
//!
//! The program calls `clock_gettime` and `pthread_create` through its global offset table. On first use, those entries
//! are pointed at the two functions below. The first adds the calling thread's shift to the wall clock, and the second
//! passes the shift on to new threads. All other threads and all child processes keep the true time, so a server that the
//! harness has started is not affected, even inside this process. Unlike `LD_PRELOAD`, this needs no C compiler and no
//! second process, which could not find a store that the harness has created in the first.

use std::cell::Cell;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};

thread_local! {
    /// How many seconds this thread's wall clock is ahead.
    static AHEAD_S: Cell<u32> = const { Cell::new(0) };
}

/// Runs `start` with the wall clock `seconds` ahead. Threads that it starts keep that shift, and pass it on.
///
/// # Errors
/// Why the clock cannot be shifted in this program.
pub(crate) fn ahead<T>(seconds: u32, start: impl FnOnce() -> T) -> Result<T, String> {
    available().map(|()| shifted(seconds, start))
}

/// Installs the shift if necessary, and checks that it works.
///
/// # Errors
/// Why the clock cannot be shifted in this program.
pub(crate) fn available() -> Result<(), String> {
    static INSTALLED: OnceLock<Result<(), String>> = OnceLock::new();
    let install = || {
        const DAY_S: u32 = 86_400;
        table::redirect()?;
        let theirs = shifted(DAY_S, || std::thread::Builder::new().spawn(SystemTime::now));
        let theirs = theirs.ok().and_then(|thread| thread.join().ok()).ok_or("no thread could be started")?;
        match theirs > SystemTime::now() + Duration::from_secs(u64::from(DAY_S / 2)) {
            true => Ok(()),
            false => Err("this program does not read the time through its own dynamic symbols".to_owned()),
        }
    };
    INSTALLED.get_or_init(install).clone()
}

fn shifted<T>(seconds: u32, start: impl FnOnce() -> T) -> T {
    let before = AHEAD_S.replace(seconds);
    let started = start();
    AHEAD_S.set(before);
    started
}

#[cfg(not(all(
    target_os = "linux",
    target_env = "gnu",
    any(target_arch = "x86_64", target_arch = "aarch64")
)))]
mod table {
    pub(super) fn redirect() -> Result<(), String> {
        Err("that needs Linux with glibc on x86-64 or AArch64".to_owned())
    }
}

#[cfg(all(target_os = "linux", target_env = "gnu", any(target_arch = "x86_64", target_arch = "aarch64")))]
#[allow(unsafe_code, reason = "std cannot change what the C library's clock returns")]
mod table {
    use std::ffi::{CStr, c_char, c_int, c_void};
    use std::sync::OnceLock;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::AHEAD_S;

    const AT_PHDR: usize = 3;
    const AT_PHNUM: usize = 5;
    const AT_PAGESZ: usize = 6;
    const PT_PHDR: u32 = 6;
    const PT_GNU_RELRO: u32 = 0x6474_e552;
    const PROT_READ: c_int = 1;
    const PROT_WRITE: c_int = 2;
    /// `CLOCK_REALTIME`, `CLOCK_REALTIME_COARSE` and `CLOCK_TAI`.
    const WALL_CLOCKS: [c_int; 3] = [0, 5, 11];

    /// `Elf64_Phdr`.
    #[repr(C)]
    struct Segment {
        kind: u32,
        flags: u32,
        offset: usize,
        address: usize,
        physical_address: usize,
        file_bytes: usize,
        memory_bytes: usize,
        align: usize,
    }

    #[repr(C)]
    struct Timespec {
        seconds: i64,
        nanos: i64,
    }

    type GetTime = unsafe extern "C" fn(c_int, *mut Timespec) -> c_int;
    /// A thread may end by `pthread_exit`, which unwinds.
    type Routine = unsafe extern "C-unwind" fn(*mut c_void) -> *mut c_void;
    type Create = unsafe extern "C" fn(*mut c_void, *const c_void, Routine, *mut c_void) -> c_int;

    unsafe extern "C" {
        safe fn getauxval(kind: usize) -> usize;
        fn dlsym(handle: *mut c_void, symbol: *const c_char) -> *mut c_void;
        fn mprotect(address: *mut c_void, bytes: usize, protection: c_int) -> c_int;
    }

    /// The C library's functions. Set before any entry is redirected.
    static ORIGINAL: OnceLock<(GetTime, Create)> = OnceLock::new();

    unsafe extern "C" fn get_time(clock: c_int, time: *mut Timespec) -> c_int {
        // SAFETY: the caller's arguments are passed on, and after a success `time` points to a valid value.
        unsafe {
            let result = ORIGINAL.wait().0(clock, time);
            if result == 0 && WALL_CLOCKS.contains(&clock) {
                (*time).seconds += i64::from(AHEAD_S.get());
            }
            result
        }
    }

    struct Start {
        routine: Routine,
        argument: *mut c_void,
        ahead_s: u32,
    }

    unsafe extern "C" fn create(
        thread: *mut c_void,
        attributes: *const c_void,
        routine: Routine,
        argument: *mut c_void,
    ) -> c_int {
        let (original, ahead_s) = (ORIGINAL.wait().1, AHEAD_S.get());
        // SAFETY: the caller's arguments are passed on. The box belongs to the new thread, or to us if there is none.
        unsafe {
            if ahead_s == 0 {
                return original(thread, attributes, routine, argument);
            }
            let start = Box::into_raw(Box::new(Start { routine, argument, ahead_s }));
            let result = original(thread, attributes, begin, start.cast());
            if result != 0 {
                drop(Box::from_raw(start));
            }
            result
        }
    }

    unsafe extern "C-unwind" fn begin(start: *mut c_void) -> *mut c_void {
        // SAFETY: `create` has given this box to this thread alone.
        let Start { routine, argument, ahead_s } = *unsafe { Box::from_raw(start.cast::<Start>()) };
        AHEAD_S.set(ahead_s);
        // SAFETY: this is the call that the caller of `pthread_create` asked for.
        unsafe { routine(argument) }
    }

    fn symbol(name: &CStr) -> Result<*mut c_void, String> {
        // SAFETY: the null handle is `RTLD_DEFAULT`, and the name ends with a zero.
        let address = unsafe { dlsym(std::ptr::null_mut(), name.as_ptr()) };
        if address.is_null() { Err("this program is linked statically".to_owned()) } else { Ok(address) }
    }

    /// The addresses of the program's data that the loader has relocated and then made read-only.
    fn relocated() -> Option<std::ops::Range<usize>> {
        let headers = getauxval(AT_PHDR);
        let first = std::ptr::NonNull::new(headers as *mut Segment)?;
        // SAFETY: the kernel has mapped this many program headers there, for the life of the process.
        let segments = unsafe { std::slice::from_raw_parts(first.as_ptr(), getauxval(AT_PHNUM)) };
        let find = |kind| segments.iter().find(|segment| segment.kind == kind);
        let (base, relro) = (headers.checked_sub(find(PT_PHDR)?.address)?, find(PT_GNU_RELRO)?);
        Some(base + relro.address..base + relro.address + relro.memory_bytes)
    }

    pub(super) fn redirect() -> Result<(), String> {
        let (time, thread) = (symbol(c"clock_gettime")?, symbol(c"pthread_create")?);
        // SAFETY: these are the signatures of the two functions.
        let original = unsafe {
            (
                std::mem::transmute::<*mut c_void, GetTime>(time),
                std::mem::transmute::<*mut c_void, Create>(thread),
            )
        };
        ORIGINAL.get_or_init(|| original);
        let swaps =
            [(time as usize, get_time as GetTime as usize), (thread as usize, create as Create as usize)];
        let table = relocated().ok_or("this program was linked without RELRO")?;
        // The pages that the loader protects: a last page that the table only begins has stayed writable.
        let page = |address: usize| address - address % getauxval(AT_PAGESZ);
        let (first, bytes) = (page(table.start), page(table.end) - page(table.start));
        let protect = |protection| {
            // SAFETY: the pages are mapped, hold no code, and stay readable.
            match unsafe { mprotect(first as *mut c_void, bytes, protection) } {
                0 => Ok(()),
                _ => Err(format!("mprotect failed: {}", std::io::Error::last_os_error())),
            }
        };
        protect(PROT_READ | PROT_WRITE)?;
        const WORD: usize = size_of::<usize>();
        for address in (table.start.next_multiple_of(WORD)..table.end - table.end % WORD).step_by(WORD) {
            // SAFETY: the word is aligned, mapped and writable. A thread that calls through it meanwhile gets either
            // function, and they behave alike for a thread without a shift.
            let word = unsafe { AtomicUsize::from_ptr(address as *mut usize) };
            let found = word.load(Ordering::Relaxed);
            if let Some((_, ours)) = swaps.iter().find(|(theirs, _)| *theirs == found) {
                word.store(*ours, Ordering::SeqCst);
            }
        }
        protect(PROT_READ)
    }

    #[cfg(test)]
    mod tests {
        use std::time::{Duration, Instant, SystemTime};

        #[test]
        fn only_the_wall_clock_of_the_started_threads_is_ahead() {
            let hour = Duration::from_secs(3_600);
            let (wall, steady) = (SystemTime::now(), Instant::now());
            let read = || (SystemTime::now(), Instant::now());
            let grandchild = move || std::thread::spawn(read).join().expect("no panic");
            let shifted =
                super::super::ahead(3_600, || std::thread::spawn(grandchild)).expect("supported here");
            let (their_wall, their_steady) = shifted.join().expect("no panic");
            assert!(their_wall >= wall + hour && their_steady < steady + hour / 2);
            for (unshifted, _) in [read(), grandchild()] {
                assert!(unshifted < wall + hour / 2);
            }
        }
    }
}
