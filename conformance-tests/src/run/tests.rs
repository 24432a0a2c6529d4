//! Stores that hang or panic where the suite first meets them, and readers that go away.

use std::future::pending;

use leasehold_core::{BackendContext, BackendError, LeaseBackend, MemoryBackend, async_trait};

use super::*;

/// For what never ends: waited for in full.
const SHORT: Duration = Duration::from_millis(100);
/// For what ends: more than it takes on a machine that is busy with other things.
const LONG: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
enum Connects {
    Well,
    Never,
    WithAPanic,
}

#[async_trait]
impl Harness for Connects {
    fn name(&self) -> &'static str {
        "odd"
    }

    async fn connect(&self, context: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
        match self {
            Connects::Well => Ok(Arc::new(MemoryBackend::new(context))),
            Connects::Never => pending().await,
            Connects::WithAPanic => panic!("no such server"),
        }
    }

    fn on_context_clock(&self) -> bool {
        true
    }
}

fn run_of(connects: Connects) -> Run {
    let factory: Factory = Arc::new(move || Box::new(connects));
    let limit = if matches!(connects, Connects::Never) { SHORT } else { LONG };
    Run::new(factory, Presence::of(Arc::new(connects), limit), Limits::default())
}

static CASE_THAT_PASSES: Case =
    Case { name: "test/passes", needs: &[], proven_by: &[], run: |_| Box::pin(async { Ok(()) }) };
static CASE_THAT_HANGS: Case =
    Case { name: "test/hangs", needs: &[], proven_by: &[], run: |_| Box::pin(pending()) };

/// Why a trial failed.
fn failure(run: &Run, case: &'static Case) -> String {
    run.outcome(case).map(drop).expect_err("a failure")
}

#[test]
fn a_first_connect_that_hangs_or_panics_fails_every_trial() {
    for (connects, word) in [(Connects::Never, "was still running"), (Connects::WithAPanic, "no such server")]
    {
        let run = run_of(connects);
        let why = failure(&run, &CASE_THAT_PASSES);
        assert!(why.starts_with("cannot connect") && why.contains(word), "{why}");
    }
}

#[test]
fn a_harness_that_hangs_or_panics_is_told() {
    let panics: Factory = Arc::new(|| panic!("no room"));
    let hangs: Factory = Arc::new(|| {
        loop {
            std::thread::park();
        }
    });
    for (factory, limit, word) in [(panics, LONG, "no room"), (hangs, SHORT, "still running")] {
        for names_only in [true, false] {
            let why = introduced(&factory, names_only, limit).err().expect("no harness");
            assert!(why.contains(word), "{why}");
        }
    }
}

#[test]
fn hanging_cases_in_a_row_end_the_run_and_others_do_not() {
    let mut run = run_of(Connects::Well);
    let hang = |run: &mut Run, times| {
        run.limits.case = SHORT;
        for _ in 0..times {
            assert!(failure(run, &CASE_THAT_HANGS).contains("still running"));
        }
        run.limits.case = LONG;
    };
    hang(&mut run, HUNG_IN_A_ROW_MAX - 1);
    assert!(run.outcome(&CASE_THAT_PASSES).is_ok(), "the row is interrupted");
    hang(&mut run, HUNG_IN_A_ROW_MAX);
    for _ in 0..2 {
        let why = failure(&run, &CASE_THAT_PASSES);
        assert!(why.starts_with("not run"), "{why}");
    }
}

/// A reader that has gone.
struct Gone;

impl Write for Gone {
    fn write(&mut self, _: &[u8]) -> std::io::Result<usize> {
        Err(std::io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Err(std::io::ErrorKind::BrokenPipe.into())
    }
}

#[test]
fn a_list_has_what_is_selected_and_survives_a_reader_that_goes_away() {
    let listed = |words: &[&str]| {
        let mut out = Vec::new();
        let arguments = Arguments::from_iter(["test", "--list"].iter().chain(words));
        list(&arguments, &Connects::Well, &mut out);
        String::from_utf8(out).expect("text").lines().map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(listed(&[]).len(), CASES.len());
    assert_eq!(
        listed(&["--exact", "odd/clock/step_moves_no_expiry"]),
        ["odd/clock/step_moves_no_expiry: test"]
    );
    assert_eq!(listed(&["--ignored"]), Vec::<String>::new());
    list(&Arguments::from_iter(["test", "--list"]), &Connects::Well, Gone);
}

/// A history with holes proves nothing: a case that passes beside one has failed.
#[test]
fn a_recording_that_is_full_fails_its_case() {
    static CASE_THAT_FLOODS: Case = Case {
        name: "test/floods",
        needs: &[],
        proven_by: &[],
        run: |bench| {
            Box::pin(async move {
                let (node, name) = (bench.node().await?, bench.name());
                let kind = crate::history::Kind::Ok;
                for _ in 0..=crate::history::Recorder::EVENTS_MAX {
                    let check = crate::history::Action::Check;
                    bench.recorder().moment(&node.context(), check, kind, &name, "a");
                }
                Ok(())
            })
        },
    };
    let why = failure(&run_of(Connects::Well), &CASE_THAT_FLOODS);
    assert!(why.contains("its history is incomplete"), "{why}");
}

#[test]
fn a_set_up_is_run_whole_where_ignored_tests_are_asked_for_and_nowhere_else() {
    let asks = |args: &[&str]| {
        let mut arguments = Arguments::from_iter(["test"].iter().chain(args));
        let asked = asks_for_setups(&mut arguments);
        // The runner would leave out every case that is not marked.
        assert!(!arguments.ignored);
        asked
    };
    assert!(asks(&["--ignored"]) && asks(&["--include-ignored", "fence/"]));
    assert!(!asks(&[]) && !asks(&["fence/"]));
}

#[test]
fn a_required_store_that_is_not_there_fails_unless_the_filter_selects_nothing() {
    struct Required;
    #[async_trait]
    impl Harness for Required {
        fn name(&self) -> &'static str {
            "required"
        }

        async fn connect(&self, _: BackendContext) -> Result<Arc<dyn LeaseBackend>, BackendError> {
            unreachable!("it is unavailable")
        }

        fn unavailable(&self) -> Option<String> {
            Some("its server did not start".to_owned())
        }

        fn is_required(&self) -> bool {
            true
        }
    }
    let scratch = leasehold_testkit::Scratch::new();
    let log = scratch.join("log").display().to_string();
    let code = |filter| {
        table(
            Arguments::from_iter(["test", "--logfile", &log, filter]),
            Arc::new(|| Box::new(Required)),
            None,
        )
    };
    assert_eq!(code("a_test_of_another_binary"), ExitCode::SUCCESS);
    assert_ne!(code("mutex/"), ExitCode::SUCCESS);
    assert!(scratch.read("log").contains("its server did not start"));
}
