//! The `sim` command: runs the deterministic cluster simulation once per random seed, several seeds
//! in parallel, until one fails or all have passed. `sim --help` lists the options.

use std::cell::OnceCell;
use std::ops::Range;
use std::process::ExitCode;
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use sim::coverage::Coverage;
use sim::focus::Focus;
use sim::plan::Plan;
use sim::run::{Report, run};
use sim::trace::Level;

/// Runs a simulated corestone cluster under random faults, and checks what its clients see.
///
/// A seed determines a whole run, so a failure can be replayed. The first seed that fails is
/// printed with the command that replays it, and the exit status is 1.
#[derive(Clone, Debug, Parser)]
#[command(name = "sim")]
struct Options {
    /// Run only this seed, and print its summary and trace
    #[arg(long, value_name = "N", conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run the seeds from A up to, but not including, B
    #[arg(long, value_name = "A..B", default_value = "0..100", value_parser = parse_seeds)]
    seeds: Range<u64>,
    /// Keep running consecutive seeds, from the first one selected, for this many hours
    #[arg(long, value_name = "H")]
    hours: Option<f64>,
    /// Number of initial members [default: 1, 3 or 5, depending on the seed]
    #[arg(long, value_name = "M")]
    members: Option<usize>,
    /// Number of seeds to run in parallel [default: one per core]
    #[arg(long, value_name = "T")]
    threads: Option<usize>,
    /// How much of a single seed's run to print
    #[arg(long = "trace", value_enum, default_value_t)]
    level: Level,
    /// Continue with the remaining seeds after one fails or panics
    #[arg(long = "keep-going")]
    is_keeping_going: bool,
    /// Ignore violations from the checker with this name, such as "liveness"
    #[arg(long, value_name = "CHECK")]
    except: Option<String>,
    /// Benchmark the simulator: run one simulated minute of load without faults
    #[arg(long = "steady")]
    is_steady: bool,
    /// Bias the runs towards one area
    #[arg(long, value_enum, default_value_t)]
    focus: Focus,
    /// Give consecutive seeds each focus in turn
    #[arg(long = "rotate-focus", conflicts_with = "focus")]
    is_rotating_focus: bool,
    /// Print the name of each focus, and exit
    #[arg(long = "list-focuses")]
    is_listing_focuses: bool,
    /// Skip the seeds that have no fixed keyspace
    #[arg(long = "only-fixed")]
    is_only_fixed: bool,
    /// Panic at a page read that would block a core, so that RUST_BACKTRACE=1 shows the reader
    #[arg(long = "backtrace")]
    panics_on_fault: bool,
    /// Panic in this seed, for the test of how panics are reported
    #[arg(long = "panic-in", value_name = "N", hide = true)]
    panicking_seed: Option<u64>,
}

/// The arguments that determine one run.
#[derive(Clone, Copy, Debug)]
struct Case {
    seed: u64,
    members: usize,
    focus: Focus,
}

/// How a seed has ended.
enum End {
    Skipped,
    Ran(Box<Report>),
    Panicked,
}

/// Totals over all seeds.
#[derive(Default)]
struct Totals {
    seeds: u64,
    virtual_us: u64,
    calls: usize,
    /// The number of seeds whose violation `--except` ignored.
    excepted: u64,
    failed: Vec<u64>,
    coverage: Coverage,
}

thread_local! {
    /// The case that runs on this thread, and where its end is reported.
    static RUNNING: OnceCell<(Case, Sender<(Case, End)>)> = const { OnceCell::new() };
}

fn main() -> ExitCode {
    let mut options = Options::parse();
    if options.is_listing_focuses {
        for focus in Focus::value_variants().iter().filter_map(Focus::to_possible_value) {
            println!("{}", focus.get_name());
        }
        return ExitCode::SUCCESS;
    }
    if let Some(seed) = options.seed {
        options.seeds = seed..seed + 1;
    }
    if options.hours.is_some() {
        options.seeds.end = u64::MAX;
    }
    if options.is_steady {
        return measure(&options);
    }
    report_panics();
    let began = Instant::now();
    let Totals { seeds, virtual_us, calls, excepted, failed, coverage } = run_all(&options, began);
    println!(
        "{seeds} seeds from {}, {excepted} of them excepted, {:.2} virtual hours, {calls} calls, {:.1} s",
        options.seeds.start,
        virtual_us as f64 / 3.6e9,
        began.elapsed().as_secs_f64()
    );
    println!("{coverage}");
    if failed.is_empty() {
        return ExitCode::SUCCESS;
    }
    println!("failed seeds: {failed:?}");
    ExitCode::FAILURE
}

/// Makes a panic end only its own seed.
fn report_panics() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        // The reports of two threads would otherwise mix within a line.
        let stderr = std::io::stderr().lock();
        usual(panic);
        let Some((case, ends)) = RUNNING.with(|running| running.get().cloned()) else { return };
        eprintln!("seed {} panicked; again: {}", case.seed, command(case));
        drop(stderr);
        let _ = ends.send((case, End::Panicked));
        // A release build aborts the program when this hook returns, so its thread stays here.
        if cfg!(panic = "abort") {
            loop {
                std::thread::park();
            }
        }
    }));
}

/// Runs the selected seeds, each on a thread of its own.
fn run_all(options: &Options, began: Instant) -> Totals {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = options.threads.unwrap_or(cores).max(1);
    let limit = options.hours.map(|hours| Duration::from_secs_f64(hours * 3_600.0));
    let (sender, ends) = channel();
    let (mut seeds, mut running, mut totals) = (options.seeds.clone(), 0, Totals::default());
    loop {
        let may_begin = running < threads
            && (options.is_keeping_going || totals.failed.is_empty())
            && limit.is_none_or(|limit| began.elapsed() < limit);
        if may_begin && let Some(seed) = seeds.next() {
            begin(options, seed, sender.clone());
            running += 1;
        } else if running == 0 {
            return totals;
        } else {
            let (case, end) = ends.recv().expect("this thread has a sender");
            totals.add(options, case, end);
            running -= 1;
        }
    }
}

/// Starts the thread of a seed. It is never joined, because it may not return from a panic.
fn begin(options: &Options, seed: u64, ends: Sender<(Case, End)>) {
    let (focus, members) = match options.is_rotating_focus {
        true => rotation_of(seed),
        false => (options.focus, members_of(seed)),
    };
    let case = Case { seed, members: options.members.unwrap_or(members), focus };
    let options = options.clone();
    std::thread::spawn(move || {
        RUNNING.with(|running| running.set((case, ends.clone()))).expect("the thread is new");
        let _ = ends.send((case, run_case(&options, case)));
    });
}

fn run_case(options: &Options, Case { seed, members, focus }: Case) -> End {
    assert!(options.panicking_seed != Some(seed), "--panic-in names this seed");
    let mut plan = Plan::focused(seed, members, focus);
    if options.is_only_fixed && !plan.has_fixed_keyspace {
        return End::Skipped;
    }
    plan.paging.panics_on_fault = options.panics_on_fault;
    End::Ran(Box::new(run(plan, options.level, options.has_one_seed())))
}

impl Options {
    fn has_one_seed(&self) -> bool {
        self.seeds.end - self.seeds.start == 1
    }
}

impl Totals {
    /// Counts a seed, and describes it if it has failed or is the only one.
    fn add(&mut self, options: &Options, case: Case, end: End) {
        let report = match end {
            End::Skipped => return,
            End::Panicked => {
                self.seeds += 1;
                return self.failed.push(case.seed);
            }
            End::Ran(report) => report,
        };
        self.seeds += 1;
        self.virtual_us += report.virtual_us;
        self.calls += report.calls.0;
        self.coverage.merge(&report.coverage);
        let check = report.violation.as_ref().map(|violation| violation.check);
        let has_failed = check.is_some() && check != options.except.as_deref();
        self.excepted += u64::from(check.is_some() && !has_failed);
        self.failed.extend(has_failed.then_some(case.seed));
        if has_failed || options.has_one_seed() {
            describe(case, &report);
        }
    }
}

/// The default cluster size: of ten seeds, seven have three members, two have one, and one has
/// five.
fn members_of(seed: u64) -> usize {
    match seed % 10 {
        0 | 5 => 1,
        7 => 5,
        _ => 3,
    }
}

/// The focus and the default size under `--rotate-focus`. Each turn shifts the sizes, so that every focus
/// gets every size.
fn rotation_of(seed: u64) -> (Focus, usize) {
    let all = Focus::value_variants();
    let (turn, slot) = (seed / all.len() as u64, seed % all.len() as u64);
    (all[slot as usize], members_of(turn + slot))
}

fn describe(case: Case, report: &Report) {
    let Case { seed, members, .. } = case;
    let Report { trace_hash, events, calls, revision, starts, compared, .. } = report;
    println!(
        "seed {seed}: {members} members, hash {trace_hash:016x}, {events} events, \
         {:.1} virtual s, {} of {} calls completed, revision {revision}, {starts} starts, \
         {} checkpoints and {} committed entries compared",
        report.virtual_us as f64 / 1e6,
        calls.1,
        calls.0,
        compared.0,
        compared.1
    );
    println!("{}", report.coverage);
    if let Some(violation) = &report.violation {
        println!("{violation}\nagain: {}", command(case));
    }
}

fn command(Case { seed, members, focus }: Case) -> String {
    let focus = match focus {
        Focus::Swarm => String::new(),
        focus => format!(" --focus {focus:?}").to_lowercase(),
    };
    let program = std::env::args().next().unwrap_or_default();
    format!("{program} --seed {seed} --members {members}{focus} --trace faults")
}

fn measure(options: &Options) -> ExitCode {
    let members = options.members.unwrap_or(3);
    let (began, began_cpu_s) = (Instant::now(), cpu_s());
    let report = run(Plan::steady(options.seeds.start, members), options.level, true);
    let (elapsed_s, took_cpu_s) = (began.elapsed().as_secs_f64(), cpu_s() - began_cpu_s);
    describe(Case { seed: options.seeds.start, members, focus: options.focus }, &report);
    let virtual_s = report.virtual_us as f64 / 1e6;
    println!(
        "{virtual_s:.1} virtual s took {took_cpu_s:.2} s of one core ({elapsed_s:.2} s by the \
         clock): {:.1} to 1",
        virtual_s / took_cpu_s
    );
    ExitCode::from(u8::from(report.violation.is_some()))
}

/// The CPU time that this process has used, in seconds.
fn cpu_s() -> f64 {
    let used = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    used.tv_sec as f64 + used.tv_nsec as f64 / 1e9
}

fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    let (from, to) = text.split_once("..").ok_or("expected a range such as 0..100")?;
    let number = |text: &str| text.parse::<u64>().map_err(|error| format!("{text:?}: {error}"));
    let seeds = number(from)?..number(to)?;
    if seeds.is_empty() {
        return Err("the range is empty".to_string());
    }
    Ok(seeds)
}
