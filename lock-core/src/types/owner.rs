//! Owner ids: who holds a grant.

use std::cell::RefCell;
use std::fmt;

use crate::types::fork::fork_count;

/// 128 random bits that identify one acquisition. The client generates them before it sends a request.
///
/// An owner ID is a capability: any client that knows it can renew and release the grant. `Debug` and
/// `Display` show only an eight-digit fingerprint (I12); backends get the full ID from [`OwnerId::to_hex`].
/// An ID is never reused after a release.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OwnerId([u8; 16]);

/// Randomness is drawn from the operating system in pages of this size: one system call makes 256
/// ids, which keeps it off the path of an acquire.
const PAGE_BYTES: usize = 4096;

struct RandomPage {
    bytes: Box<[u8; PAGE_BYTES]>,
    used: usize,
    /// The process ID, which can recur in a descendant, and the fork count.
    process: (u32, u64),
}

thread_local! {
    static PAGE: RefCell<Option<RandomPage>> = const { RefCell::new(None) };
}

impl OwnerId {
    /// Generates an ID with the operating system's random number generator.
    ///
    /// Safe to call from any context, including the destructor of a thread-local value.
    ///
    /// # Panics
    /// Panics if the operating system provides no randomness, because no lease is safe without it.
    pub fn random() -> Self {
        // At the end of a thread its page is gone before what may still ask for an id.
        PAGE.try_with(|slot| Self::from_page(&mut slot.borrow_mut())).unwrap_or_else(|_| {
            let mut id = [0u8; 16];
            fill(&mut id);
            OwnerId(id)
        })
    }

    fn from_page(slot: &mut Option<RandomPage>) -> Self {
        // A forked child must not hand out its parent's unused ids.
        let process = (std::process::id(), fork_count());
        if process.1 > 0 && slot.as_ref().is_none_or(|page| page.process != process) {
            // Nor may siblings back off in step. Every acquire draws an id first.
            let mut seed = [0u8; 8];
            fill(&mut seed);
            fastrand::seed(u64::from_ne_bytes(seed));
        }
        let page = match slot {
            Some(page) if page.process == process && page.used < PAGE_BYTES => page,
            _ => {
                let mut bytes = Box::new([0u8; PAGE_BYTES]);
                fill(&mut bytes[..]);
                slot.insert(RandomPage { bytes, used: 0, process })
            }
        };
        let mut id = [0u8; 16];
        let range = page.used..page.used + 16;
        id.copy_from_slice(&page.bytes[range.clone()]);
        page.bytes[range].fill(0);
        page.used += 16;
        OwnerId(id)
    }

    /// Creates an ID from its 16 stored bytes.
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        OwnerId(bytes)
    }

    /// The 16 bytes, for a store's record. Never log them.
    pub const fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }

    /// 32 lower-case hexadecimal digits, for a store's record. Never log them.
    pub fn to_hex(&self) -> String {
        format!("{:032x}", u128::from_be_bytes(self.0))
    }

    /// Reverses [`OwnerId::to_hex`]; `None` for anything else.
    pub fn from_hex(text: &str) -> Option<Self> {
        if text.len() != 32 || !text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f')) {
            return None;
        }
        u128::from_str_radix(text, 16).ok().map(|n| OwnerId(n.to_be_bytes()))
    }

    /// Eight hexadecimal digits that distinguish owners in logs without revealing the ID. They are an FNV-1a
    /// hash folded to 32 bits, from which the 128 bits cannot be recovered.
    pub fn fingerprint(&self) -> String {
        self.lazy_fingerprint().to_string()
    }

    /// The fingerprint, computed only if it is formatted.
    pub(crate) fn lazy_fingerprint(&self) -> impl std::fmt::Display {
        std::fmt::from_fn(move |f| write!(f, "{:08x}", self.folded_hash()))
    }

    fn folded_hash(&self) -> u32 {
        let mut hash = 0xcbf2_9ce4_8422_2325_u64;
        for &b in &self.0 {
            hash = (hash ^ u64::from(b)).wrapping_mul(0x0000_0100_0000_01b3);
        }
        (hash >> 32) as u32 ^ hash as u32
    }
}

/// 64 bits from the source of owner IDs, for a value that must differ between processes. Unlike a thread's
/// generator, it does not repeat in a forked child.
pub fn unique_u64() -> u64 {
    // The seeded draw adds no randomness, but the simulation's pinned seeds count on its step.
    u128::from_ne_bytes(OwnerId::random().0) as u64 ^ fastrand::u64(..)
}

fn fill(bytes: &mut [u8]) {
    getrandom::fill(bytes).expect("the operating system has randomness");
}

impl fmt::Debug for OwnerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if crate::mutant!(OwnerIdPrinted) {
            return f.write_str(&self.to_hex());
        }
        write!(f, "OwnerId(#{})", self.fingerprint())
    }
}

impl fmt::Display for OwnerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.fingerprint())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn ids_are_distinct_across_pages_and_threads() {
        let ids: HashSet<OwnerId> = (0..4)
            .map(|_| std::thread::spawn(|| (0..700).map(|_| OwnerId::random()).collect::<Vec<_>>()))
            .collect::<Vec<_>>()
            .into_iter()
            .flat_map(|t| t.join().expect("generator thread"))
            .collect();
        assert_eq!(ids.len(), 2800);
    }

    /// A value of another thread-local that is dropped after the page of ids.
    struct Late(std::sync::mpsc::Sender<OwnerId>);

    impl Drop for Late {
        fn drop(&mut self) {
            let _ = self.0.send(OwnerId::random());
        }
    }

    thread_local! {
        static LATE: RefCell<Option<Late>> = const { RefCell::new(None) };
    }

    #[test]
    fn an_id_can_be_made_while_a_thread_ends() {
        let (tell, told) = std::sync::mpsc::channel();
        let before = std::thread::spawn(move || {
            // In this order: thread-locals are dropped in the reverse one.
            LATE.set(Some(Late(tell)));
            OwnerId::random()
        });
        let before = before.join().expect("a thread that ends quietly");
        assert_ne!(told.recv().expect("made at the end of the thread"), before);
    }

    #[test]
    fn hex_round_trips_and_prints_hide_it() {
        let id = OwnerId::random();
        assert_eq!(OwnerId::from_hex(&id.to_hex()), Some(id));
        assert_eq!(OwnerId::from_hex("xyz"), None);
        assert_eq!(OwnerId::from_hex(&id.to_hex().to_uppercase().replace('0', "G")), None);
        let shown = format!("{id:?} {id}");
        let hex = id.to_hex();
        for window in hex.as_bytes().windows(9) {
            assert!(!shown.contains(std::str::from_utf8(window).expect("ascii")));
        }
    }
}
