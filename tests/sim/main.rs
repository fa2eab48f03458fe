//! The `sim` command: runs the deterministic cluster simulation once per random seed, several seeds
//! in parallel, until one fails or all have passed. `sim --help` lists the options.

use std::cell::Cell;
use std::ops::Range;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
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
#[derive(Debug, Parser)]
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
    /// Continue with the remaining seeds after one fails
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
}

/// Totals over all threads.
#[derive(Default)]
struct Totals {
    seeds: AtomicU64,
    virtual_us: AtomicU64,
    calls: AtomicU64,
    /// The number of seeds whose violation `--except` ignored.
    excepted: AtomicU64,
    has_failed: AtomicBool,
    /// This lock also keeps the threads' output from interleaving.
    coverage: Mutex<Coverage>,
}

thread_local! {
    /// The seed, cluster size and focus running on this thread, for the panic message.
    static RUNNING: Cell<(u64, usize, Focus)> = const { Cell::new((0, 0, Focus::Swarm)) };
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
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        // The reports of two threads would otherwise mix within a line.
        let _stderr = std::io::stderr().lock();
        usual(panic);
        let (seed, members, focus) = RUNNING.get();
        eprintln!("seed {seed} panicked; again: {}", command(seed, members, focus));
    }));
    if options.is_steady {
        return measure(&options);
    }
    let totals = Totals::default();
    let next = AtomicU64::new(options.seeds.start);
    let began = Instant::now();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = options.threads.unwrap_or(cores).max(1);
    let threads =
        threads.min(usize::try_from(options.seeds.end - options.seeds.start).unwrap_or(1));
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| work(&options, &next, &totals, began));
        }
    });
    let hours = totals.virtual_us.load(Ordering::Relaxed) as f64 / 3.6e9;
    println!(
        "{} seeds from {}, {} of them excepted, {hours:.2} virtual hours, {} calls, {:.1} s",
        totals.seeds.load(Ordering::Relaxed),
        options.seeds.start,
        totals.excepted.load(Ordering::Relaxed),
        totals.calls.load(Ordering::Relaxed),
        began.elapsed().as_secs_f64()
    );
    println!("{}", totals.coverage.lock().expect("a panic ends the program"));
    ExitCode::from(u8::from(totals.has_failed.load(Ordering::Relaxed)))
}

fn work(options: &Options, next: &AtomicU64, totals: &Totals, began: Instant) {
    let limit = options.hours.map(|hours| Duration::from_secs_f64(hours * 3_600.0));
    while options.is_keeping_going || !totals.has_failed.load(Ordering::Relaxed) {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        if options.seeds.end <= seed || limit.is_some_and(|limit| limit <= began.elapsed()) {
            return;
        }
        let (focus, members) = match options.is_rotating_focus {
            true => rotation_of(seed),
            false => (options.focus, members_of(seed)),
        };
        let members = options.members.unwrap_or(members);
        RUNNING.set((seed, members, focus));
        let is_alone = options.seeds.end - options.seeds.start == 1;
        // A panic aborts the program, unless it was built to unwind.
        let mut plan = Plan::focused(seed, members, focus);
        if options.is_only_fixed && !plan.has_fixed_keyspace {
            continue;
        }
        plan.paging.panics_on_fault = options.panics_on_fault;
        let ran = std::panic::catch_unwind(|| run(plan, options.level, is_alone));
        let Ok(report) = ran else {
            totals.has_failed.store(true, Ordering::Relaxed);
            continue;
        };
        totals.seeds.fetch_add(1, Ordering::Relaxed);
        totals.virtual_us.fetch_add(report.virtual_us, Ordering::Relaxed);
        totals.calls.fetch_add(report.calls.0 as u64, Ordering::Relaxed);
        let mut coverage = totals.coverage.lock().expect("a panic ends the program");
        coverage.merge(&report.coverage);
        let check = report.violation.as_ref().map(|violation| violation.check);
        let has_failed = check.is_some() && check != options.except.as_deref();
        totals.excepted.fetch_add(u64::from(check.is_some() && !has_failed), Ordering::Relaxed);
        if is_alone || has_failed {
            describe(seed, members, focus, &report);
        }
        if has_failed {
            totals.has_failed.store(true, Ordering::Relaxed);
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

fn describe(seed: u64, members: usize, focus: Focus, report: &Report) {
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
        println!("{violation}\nagain: {}", command(seed, members, focus));
    }
}

fn command(seed: u64, members: usize, focus: Focus) -> String {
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
    describe(options.seeds.start, members, options.focus, &report);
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
