//! `leasehold acquire`: takes a detached lease, prints its token and exits.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use clap::Args;
use leasehold::history::Recorder;
use leasehold::{
    AcquireError, Contention, Detachable, Error, HolderInfo, Lease, LeaseClient, LeaseName, Lock, Settings,
    Watchdog,
};
use serde_json::json;
use signal_hook::consts::{SIGABRT, SIGALRM, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGXFSZ};

use crate::context::admin::holders;
use crate::context::admission::Admission;
use crate::context::config::Store;
use crate::context::connect::{CLEAN_UP_LIMIT, Patience, Target, block_on, client_within, finish};
use crate::context::history::{FLUSH_LIMIT, Recording};
use crate::context::job_env::ancestors;
use crate::context::marks::Marks;
use crate::context::outage;
use crate::context::suggest::Suggest;
use crate::context::values::{line, name_to_acquire};
use crate::job::args::{key_value, signal_name};
use crate::job::{Caller, Signals};
use crate::output::duration::{parse, parse_positive, show};
use crate::output::exit::{Ending, Exit, Failure};
use crate::output::next::Next;
use crate::output::report::{Reporter, held_by};
use crate::output::show::{millis, rfc3339, unix_now, who, with_place};
use crate::output::stdout::{deliver, refuse_closed};
use crate::output::text::plain_lines;
use crate::output::usage::name_warning;

/// Uncaught, these would end the process with a grant in flight.
const ENDING: [i32; 8] = [SIGHUP, SIGINT, SIGQUIT, SIGABRT, SIGTERM, SIGUSR1, SIGUSR2, SIGALRM];
const ALTERNATIVE: &str = "put the work under `leasehold run`. Across steps, start `leasehold run --on-revoke stop --max-hold DURATION` in the background with a command that saves $LEASEHOLD_TOKEN and sleeps. Wait for that token, kill the run if you give up, and end the lease with `leasehold revoke --token`. The manual's page on pipelines has the script";

#[derive(Debug, Args)]
pub(crate) struct AcquireArgs {
    /// Lease name
    #[arg(value_name = "NAME", value_parser = name_to_acquire)]
    name: LeaseName,
    /// Time until the lease expires. Nothing renews it, and nothing stops the work then
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_positive, allow_hyphen_values = true)]
    duration: Duration,
    /// Fail at once if the lease is held. A store's recovery delay is still waited out
    #[arg(short = 'n', long, aliases = ["nonblock", "nb"], conflicts_with = "wait")]
    no_wait: bool,
    /// Give up after this time, but not during a recovery delay; 0 means --no-wait [default: no limit]
    #[arg(short = 'w', long, visible_alias = "timeout", value_name = "DURATION", value_parser = parse, allow_hyphen_values = true)]
    wait: Option<Duration>,
    /// Exit code if the lease is held or the wait times out
    #[arg(short = 'E', long, value_name = "N", default_value_t = Exit::Busy.code())]
    conflict_exit_code: u8,
    /// Holder label shown by `list` and `inspect` [default: user@host]
    #[arg(long, visible_alias = "label", value_name = "TEXT")]
    owner: Option<String>,
    /// Reason shown by `list` and `inspect`, and to refused callers
    #[arg(long, value_name = "TEXT", value_parser = line)]
    reason: Option<String>,
    /// Holder metadata; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value)]
    meta: Vec<(String, String)>,
    #[command(flatten)]
    recording: Recording,
    /// Print only the token and errors
    #[arg(short = 'q', long, conflicts_with = "verbose")]
    quiet: bool,
    /// Print details
    #[arg(short = 'v', long, action = clap::ArgAction::Count)]
    verbose: u8,
    /// Print one JSON object instead of the token, and write events to stderr as JSON
    #[arg(long)]
    json: bool,
    // `run` has these. They are parsed, so that the refusal can name the alternative.
    #[arg(long, hide = true)]
    shared: bool,
    #[arg(long, hide = true, aliases = ["permits", "once-per", "once-for"])]
    limit: Vec<String>,
}

pub(crate) fn run(target: Target<'_>, args: &AcquireArgs) -> Ending {
    let reporter = Reporter::new(args.quiet, args.verbose > 0, args.json);
    acquire(target, args, reporter).map_or_else(|failure| failure.report_to(reporter), |()| Exit::Ok.into())
}

fn acquire(target: Target<'_>, args: &AcquireArgs, reporter: Reporter) -> Result<(), Failure> {
    if args.shared || !args.limit.is_empty() {
        return Err(Failure::config(
            "readers, permits and periods need a running holder; nothing was acquired. Use `leasehold run` for them",
        ));
    }
    refuse_closed()?;
    // Before any thread is started, because threads inherit the signal mask.
    Caller::take_over();
    let signals = Signals::catch_these(&ENDING, &[SIGXFSZ]).map_err(no_signals)?;
    let reason = args.reason.clone().map(|reason| (HolderInfo::REASON_KEY.to_owned(), reason));
    let meta = with_place(&args.meta).into_iter().chain(reason);
    let holder = HolderInfo::new(args.owner.clone().unwrap_or_else(who), meta).map_err(Failure::usage)?;
    let holder = Marks { is_recorded: args.recording.is_auto(), ..Marks::default() }.added_to(holder);
    let store = target.resolve()?;
    store.refuse_implicit("acquire")?;
    store.refuse_memory()?;
    if let Some(warning) = name_warning(&args.name) {
        reporter.warn("odd_name", json!({ "message": warning }), &warning);
    }
    let admission = Admission {
        name: &args.name,
        reporter,
        wait: if args.no_wait { Duration::ZERO } else { args.wait.unwrap_or(Duration::MAX) },
        waits_through_outages: args.wait.is_some_and(|wait| wait > target.op_timeout),
        target,
        reached_at: &Mutex::default(),
    };
    let inspect = Suggest::new(&store).inspect(&args.name);
    let acquiring = Acquiring { args, holder, signals, admission, inspect };
    block_on(async |watchdog| acquiring.run(&store, watchdog).await)
}

fn no_signals(error: std::io::Error) -> Failure {
    Failure::new(Exit::Internal, format_args!("cannot catch signals: {error}"))
}

struct Acquiring<'a> {
    args: &'a AcquireArgs,
    holder: HolderInfo,
    signals: Signals,
    admission: Admission<'a>,
    inspect: Next,
}

impl Acquiring<'_> {
    async fn run(&self, store: &Store, watchdog: &Watchdog) -> Result<(), Failure> {
        let (admission, mut waited) = (&self.admission, Duration::ZERO);
        let tries_once = admission.wait.is_zero() || admission.waits_through_outages;
        let patience = if tries_once { Patience::None } else { Patience::Retry };
        let connect = async |waited| {
            client_within(store, watchdog, admission.target, patience, admission.wait.saturating_sub(waited))
                .await
        };
        let client = self.unless_interrupted(admission.repeat(&mut waited, connect)).await?;
        let granted = self.unless_interrupted(self.granted(&client, store, waited)).await;
        let Err(mut failure) = granted.and_then(|grant| self.hand_over(grant)) else {
            // A step of the clean-up would delay the exit, and a caller that is cancelled meanwhile loses the token.
            finish(&client.without_clean_up(), watchdog, CLEAN_UP_LIMIT).await;
            return Ok(());
        };
        if !admission.target.is_timeout_given && !matches!(failure.ending, Ending::Interrupted(_)) {
            // Nobody has the token of a grant that may exist, so its undo outlasts a failover. A signal ends the wait.
            let undone = outage::reporting(&client, admission.reporter, client.flush(Duration::MAX));
            let _ = self.unless_interrupted(async { Ok(undone.await) }).await;
        }
        if !finish(&client, watchdog, admission.target.op_timeout).await {
            failure.message.push_str(&format!(
                ". The store did not confirm the clean-up, so the name may stay taken for {}: `leasehold inspect` shows the token to release",
                show(self.args.duration)
            ));
        }
        Err(failure)
    }

    async fn granted(
        &self,
        client: &LeaseClient,
        store: &Store,
        mut waited: Duration,
    ) -> Result<Detachable, Failure> {
        let Acquiring { args, admission, .. } = self;
        client
            .refuse_detached()
            .map_err(|e| Failure::config(format_args!("{}: {ALTERNATIVE}", e.message())))?;
        let fits = client.profile().refuse_ttl(args.duration);
        fits.map_err(|e| Failure::usage(format_args!("--for: {}", e.message())))?;
        for found in client.backend().facets().examine.iter().flat_map(|store| store.found_at_connect()) {
            let fields = json!({ "lease": args.name.as_str(), "message": found.detail });
            admission.reporter.warn("warning", fields, &found.detail);
        }
        let prepare = async |_| {
            self.refuse_deadlock(client).await?;
            args.recording
                .start(client, &store.url, |history| Recorder::new(history, self.holder.label()))
                .await
        };
        let history = admission.repeat(&mut waited, prepare).await?;
        let settings = admission.limit_outages(Settings::new().holder(self.holder.clone()));
        let lock = client.lock(&args.name).settings(settings);
        let wait =
            async |waited| self.wait_for(lock.clone().wait(admission.wait.saturating_sub(waited))).await;
        let grant = admission.repeat(&mut waited, wait).await?;
        if let Some(history) = history {
            history.flush(FLUSH_LIMIT).await;
        }
        Ok(grant)
    }

    async fn refuse_deadlock(&self, client: &LeaseClient) -> Result<(), Failure> {
        let (name, runs) = (&self.args.name, ancestors(&self.args.name));
        if runs.is_empty() || self.admission.wait.is_zero() {
            return Ok(());
        }
        let seen = holders(client, name).await?;
        if seen.holders.iter().any(|it| runs.contains(&it.view.fingerprint)) {
            return Err(Failure::usage(format_args!(
                "{name:?} is held by the run that this command is part of, so it would wait forever; nothing was acquired. Use the lease that is held (LEASEHOLD_TOKEN), or another name"
            )));
        }
        Ok(())
    }

    async fn wait_for(&self, lock: Lock) -> Result<Detachable, Failure> {
        let (admission, began, mut told) = (&self.admission, Instant::now(), None);
        let observe = |seen: &Contention| {
            admission.note_response();
            let holder = seen.holder.as_ref().map(|holder| holder.token);
            if told.replace(holder) != Some(holder) {
                admission.reporter.waiting(admission.name, seen, &self.inspect);
            }
        };
        lock.acquire_detachable(self.args.duration, observe).await.map_err(|error| match error {
            Error::Held { name, seen, .. } => {
                let waited = match admission.wait {
                    Duration::ZERO => String::new(),
                    _ => format!("; waited for {}", show(began.elapsed())),
                };
                let message = format!("{name:?} is {}{waited}; nothing was acquired", held_by(&seen));
                Failure::new(Ending::Busy(self.args.conflict_exit_code), message)
                    .suggesting(self.inspect.clone())
            }
            Error::Backend(e) => e.into(),
            Error::Lost(_) | Error::Acquire(AcquireError::GrantedTooLate { .. }) => too_late(),
            e @ (Error::Holder(_) | Error::Settings(_)) => Failure::usage(e),
            e => Failure::new(Exit::Internal, e),
        })
    }

    /// The grant stays only if its token was written, so the exit code tells whether the name is held.
    fn hand_over(&self, grant: Detachable) -> Result<(), Failure> {
        self.refuse_if_interrupted()?;
        grant.lease().check().map_err(|_| too_late())?;
        deliver(&plain_lines(&self.answer(grant.lease())))?;
        self.refuse_if_interrupted()?;
        grant.detach();
        Ok(())
    }

    fn answer(&self, lease: &Lease) -> String {
        if !self.args.json {
            return format!("{}\n", lease.token());
        }
        let object = json!({
            "name": lease.name().as_str(),
            "token": lease.token().to_string(),
            "fingerprint": lease.fingerprint(),
            "valid_ms": millis(lease.remaining()),
            "valid_until": rfc3339(millis(unix_now() + lease.remaining())),
        });
        format!("{object}\n")
    }

    /// A signal drops `work`, which releases whatever it was granted.
    async fn unless_interrupted<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let (bell, mut work) = (self.signals.bell().map_err(no_signals)?, std::pin::pin!(work));
        loop {
            self.refuse_if_interrupted()?;
            tokio::select! {
                biased;
                () = bell.rung() => {}
                output = &mut work => return output,
            }
        }
    }

    fn refuse_if_interrupted(&self) -> Result<(), Failure> {
        let Some(&signal) = self.signals.take().first() else { return Ok(()) };
        Err(Failure::new(
            Ending::Interrupted(signal),
            format_args!("{}: the acquire was cancelled", signal_name(signal)),
        ))
    }
}

fn too_late() -> Failure {
    Failure::new(Exit::Unavailable, "the store took longer than --for to respond; nothing is held")
}
