//! Leases in a directory, with one file per name, for the processes of one machine.
//!
//! 1. Each call locks the directory (`flock` on `.lock`), then reads the clock and the name's record, decides, and
//!    writes. The kernel releases the lock if the process dies.
//! 2. Files are replaced by renaming, so a crash during a write leaves the old record.
//! 3. `.floor` holds the highest token ever granted, and is written before the record.
//! 4. Expiry uses the boot clock, so records are kept in one subdirectory per boot. No holder survives a reboot.
//!
//! # Failure modes
//! * A release cannot overtake an abandoned acquire, because `Blocking` runs calls in order.
//! * A corrupt record fails with `InvalidData`, and nothing is written.
//! * If the wall clock steps back, tokens continue from the floor.
//! * Files are not synced, hence `Durability::Process`. After a power loss, tokens continue from the wall clock.
//! * Network file systems are not supported: `flock` and the boot clock are local to one machine.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use leasehold_core::{
    AcquireRequest, Attempt, BackendContext, BackendError, Blocking, BootTime, Clock, Facets, Inspection,
    LeaseBackend, LeaseName, PollWaiter, Profile, Record, ReleaseRequest, Released, RenewAnswer, Renewal,
    Token, Waiter, Write, async_trait,
};

/// The timeout of a call, including its wait for the lock.
const CALL_LIMIT: Duration = Duration::from_secs(5);

/// Leases in a directory.
#[derive(Clone, Debug)]
pub(crate) struct DirBackend {
    dir: PathBuf,
    profile: Profile,
    blocking: Blocking,
    context: BackendContext,
}

impl DirBackend {
    /// Opens the store in `dir`, and creates the directory if necessary.
    ///
    /// # Errors
    /// The I/O error if the directory cannot be created.
    pub(crate) fn open(dir: impl Into<PathBuf>, context: BackendContext) -> io::Result<Self> {
        let dir = dir.into();
        fs::create_dir_all(&dir)?;
        let blocking = Blocking::new("dir", context.clone(), CALL_LIMIT);
        Ok(DirBackend { dir, profile: Profile::new("dir"), blocking, context })
    }

    /// Runs `work` on a blocking thread while the directory is locked. Calls run in order.
    async fn call<T: Send + 'static>(
        &self,
        op: &'static str,
        work: impl FnOnce(&Locked<'_>) -> io::Result<T> + Send + 'static,
    ) -> Result<T, BackendError> {
        let (dir, clock) = (self.dir.clone(), Arc::clone(self.context.clock()));
        let locked = move || work(&Locked::of(&dir, &*clock)?);
        self.blocking.call(op, locked).await
    }
}

/// The locked directory, and the time at which the lock was taken.
struct Locked<'a> {
    dir: &'a Path,
    boot: String,
    now: BootTime,
    clock_us: u64,
    _lock: File,
}

impl<'a> Locked<'a> {
    fn of(dir: &'a Path, clock: &dyn Clock) -> io::Result<Self> {
        let lock = File::create(dir.join(".lock"))?;
        lock.lock()?;
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
        let (now, clock_us) = (clock.now(), clock.unix_micros());
        Ok(Locked { dir, boot: boot.trim_end().to_owned(), now, clock_us, _lock: lock })
    }

    fn path(&self, name: &LeaseName) -> PathBuf {
        self.dir.join(&self.boot).join(name.file_path("lease"))
    }

    fn read(&self, name: &LeaseName) -> io::Result<Option<Record>> {
        match present(fs::read_to_string(self.path(name)))? {
            Some(text) => Ok(Some(Record::from_text(&text)?)),
            None => Ok(None),
        }
    }

    fn floor(&self) -> io::Result<Option<Token>> {
        let text = present(fs::read_to_string(self.dir.join(".floor")))?;
        let token = text.map(|text| text.parse()).transpose();
        token.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, format!(".floor: {error}")))
    }

    /// Applies the change that `Record` returned.
    fn write(&self, name: &LeaseName, write: Write) -> io::Result<()> {
        let path = self.path(name);
        match write {
            Write::Nothing => Ok(()),
            Write::Remove(_) => fs::remove_file(path),
            Write::Put(record) => {
                if self.floor()? < Some(record.token) {
                    self.replace(&self.dir.join(".floor"), &record.token.to_string())?;
                }
                self.replace(&path, &record.to_text())
            }
        }
    }

    fn replace(&self, path: &Path, text: &str) -> io::Result<()> {
        fs::create_dir_all(path.parent().unwrap_or(self.dir))?;
        let new = self.dir.join(".new");
        fs::write(&new, text)?;
        fs::rename(new, path)
    }

    fn renew(&self, renewal: &Renewal) -> io::Result<RenewAnswer> {
        let name = &renewal.claim.name;
        let (answer, write) = Record::renew(self.read(name)?, renewal, self.now, self.clock_us)?;
        self.write(name, write).map(|()| answer)
    }
}

/// Maps a missing file to `None`.
fn present(text: io::Result<String>) -> io::Result<Option<String>> {
    match text {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => text.map(Some),
    }
}

#[async_trait]
impl LeaseBackend for DirBackend {
    fn profile(&self) -> &Profile {
        &self.profile
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Attempt, BackendError> {
        self.profile.refuse(request)?;
        let request = request.clone();
        let decide = move |dir: &Locked<'_>| {
            let (found, floor) = (dir.read(&request.name)?, dir.floor()?);
            let (attempt, write) = Record::acquire(found, &request, dir.now, dir.clock_us, floor)?;
            dir.write(&request.name, write).map(|()| attempt)
        };
        self.call("acquire", decide).await
    }

    async fn renew(&self, renewals: &[Renewal]) -> Vec<Result<RenewAnswer, BackendError>> {
        // Separate calls, so that one failure does not affect the other renewals.
        let calls = renewals.iter().cloned().map(|r| self.call("renew", move |dir| dir.renew(&r)));
        let mut answers = Vec::with_capacity(renewals.len());
        for call in calls {
            answers.push(call.await);
        }
        answers
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, BackendError> {
        let request = request.clone();
        let decide = move |dir: &Locked<'_>| {
            let name = &request.claim.name;
            let (released, write) = Record::release(dir.read(name)?, &request, dir.now);
            dir.write(name, write).map(|()| released)
        };
        self.call("release", decide).await
    }

    async fn inspect(&self, name: &LeaseName) -> Result<Inspection, BackendError> {
        let name = name.clone();
        let look = move |dir: &Locked<'_>| {
            Ok(Record::inspect(dir.read(&name)?.as_ref(), &name, dir.now, dir.floor()?))
        };
        self.call("inspect", look).await
    }

    async fn waiter(&self, request: &AcquireRequest) -> Result<Box<dyn Waiter>, BackendError> {
        self.profile.refuse(request)?;
        // Polling needs no subscription. This call only fails if the backend is closed.
        self.call("waiter", |_| Ok(())).await?;
        Ok(Box::new(PollWaiter::new(self.context.clone())))
    }

    fn facets(&self) -> Facets<'_> {
        Facets::default()
    }

    async fn close(&self) {
        self.blocking.close();
    }
}
