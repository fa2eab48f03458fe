//! The parts of a report that state its conditions: warnings, hardware, versions and flags, the
//! floors, the evidence of flushing, what was skipped, and the method.

use super::document::{Block, Cell, NOT_MEASURED, Row, Section, Table, Tone};
use super::metric::by_setup;
use super::series::Series;
use super::units::{self, counted, or_unknown};
use crate::results::{ClusterRecord, Flush, FlushVerdict, Load, Results, Server, ServerKind};

pub fn title(results: &Results) -> String {
    let names: Vec<_> = results.servers.iter().map(|server| server.name.as_str()).collect();
    match names.split_last() {
        None => "Benchmark".to_owned(),
        Some((only, [])) => format!("Benchmark of {only}"),
        Some((last, others)) => format!("Benchmark of {} and {last}", others.join(", ")),
    }
}

/// The versions, the machine and the date.
pub fn subtitle(results: &Results) -> String {
    let host = &results.host;
    let versions = results.servers.iter().map(|it| format!("{} {}", it.name, it.version));
    let role = if results.settings.remote { "load from " } else { "" };
    let machine = format!("{role}{} ({})", counted(host.cpus as u64, "CPU"), host.cpu_model);
    let date = results.started_at.split('T').next().unwrap_or_default().to_owned();
    let quick = results.settings.quick.then(|| "quick run".to_owned());
    versions.chain([machine, date]).chain(quick).collect::<Vec<_>>().join(" · ")
}

pub fn warnings(results: &Results) -> Vec<String> {
    let incomplete = results.incomplete.iter().map(|reason| {
        format!("The run ended early, so this report holds only part of the results: {reason}")
    });
    incomplete.chain(results.warnings.iter().map(|it| it.message.clone())).collect()
}

/// What a chart must state when it is shown without its report.
pub fn chart_footer(results: &Results) -> Vec<String> {
    let mut footer = subtitle(results);
    if !results.settings.server_cpus.is_empty() {
        let cpus = counted(results.settings.server_cpus.len() as u64, "CPU");
        footer += &format!(" · each cluster on {cpus}");
    }
    let mut codes: Vec<_> = results.warnings.iter().map(|warning| warning.code.as_str()).collect();
    codes.extend(results.incomplete.as_ref().map(|_| "incomplete"));
    codes.sort_unstable();
    codes.dedup();
    let warnings = format!("The report of this run has warnings: {}.", codes.join(", "));
    [footer].into_iter().chain(codes.first().map(|_| warnings)).collect()
}

fn clusters(results: &Results) -> impl Iterator<Item = (&Server, &ClusterRecord)> {
    results.servers.iter().flat_map(|server| server.clusters.iter().map(move |it| (server, it)))
}

fn cluster_labels(results: &Results, server: &Server, cluster: &ClusterRecord) -> [Cell; 2] {
    [Cell::of(Series::server(results, &server.name)), Cell::new(cluster.setup.to_string())]
}

pub fn environment(results: &Results) -> Section {
    let (host, settings) = (&results.host, &results.settings);
    let list =
        |cpus: &[usize]| cpus.iter().map(|it| format!("cpu{it}")).collect::<Vec<_>>().join(", ");
    let memory = (0 < host.memory_bytes).then_some(host.memory_bytes as f64);
    let facts = [
        ("Processor", host.cpu_model.clone()),
        ("Usable CPUs", host.cpus.to_string()),
        ("Servers pinned to", list(&settings.server_cpus)),
        ("Generator pinned to", list(&settings.generator_cpus)),
        ("Memory", or_unknown(memory, units::bytes)),
        ("Kernel", host.kernel.clone()),
        ("Data directory", settings.data_directory.clone().unwrap_or_default()),
        ("File system", host.file_system.clone().unwrap_or_default()),
    ];
    let run = [
        ("Started", results.started_at.clone()),
        ("Duration", units::seconds(results.duration_s)),
        ("corestone-bench", settings.bench_version.clone()),
    ];
    let details = host.details.iter().map(|it| (it.label.as_str(), it.value.clone()));
    let facts = facts.into_iter().chain(details).chain(run).filter(|(_, value)| !value.is_empty());
    let mut blocks = vec![Block::paragraph(if settings.remote {
        "This machine generated the load. The servers were running already, and their hardware and \
         flags are unknown."
    } else {
        "This machine ran the servers and generated the load."
    })];
    blocks.push(Block::Facts(facts.map(|(label, value)| (label.to_owned(), value)).collect()));

    let mut servers = Table::new(&["Server", "Product", "Version", "Program or endpoints"], &[]);
    for server in &results.servers {
        let product = match server.kind {
            ServerKind::Corestone => "corestone",
            ServerKind::Etcd => "etcd",
        };
        let endpoints: Vec<_> = server.clusters.iter().map(|it| it.endpoints.join(", ")).collect();
        let place = server.program.clone().unwrap_or_else(|| endpoints.join(", "));
        let name = Cell::of(Series::server(results, &server.name));
        servers.push([name, Cell::new(product), Cell::new(&server.version), Cell::new(place)]);
    }
    blocks.push(Block::Table(servers));
    blocks.push(Block::Command("The command of this run".to_owned(), settings.command.clone()));
    for (server, cluster) in clusters(results).filter(|(_, cluster)| !cluster.flags.is_empty()) {
        let label = format!("The flags of the first member of {}, {}", server.name, cluster.setup);
        blocks.push(Block::Command(label, cluster.flags.clone()));
    }
    Section { id: "environment", title: "Hardware, versions and flags", in_summary: true, blocks }
}

pub fn floor(results: &Results) -> Section {
    let mut table = Table::new(&["Floor"], &["Median latency"]);
    let mut add =
        |label: &str, value_us| table.push([label, &units::duration(value_us)].map(Cell::new));
    if let Some(floor) = results.floor {
        add("A durable write of 4 KiB in the data directory", floor.durable_write_us);
        add("A round trip over loopback", floor.round_trip_us);
        add("A round trip to an echo server that makes a durable write", floor.durable_echo_us);
    }
    for (server, cluster) in clusters(results) {
        if let Some(round_trip_us) = cluster.round_trip_us {
            add(&format!("A round trip to the members of {}", server.name), round_trip_us);
        }
    }
    let mut text =
        "A get takes at least a round trip, and a durable put a round trip and a write. \
                    Several members add a round trip between them."
            .to_owned();
    if table.rows.is_empty() {
        text = NOT_MEASURED.to_owned();
    } else if results.floor.is_none() {
        text += " The floor of the servers' disks is unknown.";
    }
    let blocks = vec![Block::Paragraph(text), Block::Table(table)];
    Section { id: "floor", title: "Disk and network floor", in_summary: true, blocks }
}

pub fn flush(results: &Results) -> Section {
    let columns = ["Puts", "Server's syncs", "Disk's flushes", "Fastest put"];
    let mut table = Table::new(&["Server", "Cluster", "Flushed first"], &columns);
    let mut explanations = Vec::new();
    for (server, cluster) in clusters(results) {
        let mut cells = Vec::from(cluster_labels(results, server, cluster));
        let flush = cluster.flush.as_ref();
        cells.push(match flush.map(|flush| flush.verdict) {
            Some(FlushVerdict::Confirmed) => Cell::new("yes"),
            Some(FlushVerdict::Refuted) => Cell::new("no").toned(Tone::Worse),
            Some(FlushVerdict::Unknown) => Cell::new(units::UNKNOWN),
            None => Cell::new("not checked").toned(Tone::Muted),
        });
        let counts = |flush: &Flush| [Some(flush.puts), flush.server_syncs, flush.device_flushes];
        let counts = flush.map(counts).unwrap_or_default();
        cells.extend(counts.map(|count| Cell::new(or_unknown(count, units::count))));
        cells.push(Cell::new(or_unknown(flush.and_then(|it| it.fastest_put_us), units::duration)));
        table.push(cells);
        let explain = |text| format!("{}, {}: {text}", server.name, cluster.setup);
        explanations.extend(flush.map(|flush| explain(&flush.explanation)));
    }
    let text = match explanations.is_empty() {
        true => NOT_MEASURED,
        false => {
            "A server that acknowledges a put before it is on disk would win unfairly. Puts that \
             are sent one at a time cannot share a flush, so each must cause its own."
        }
    };
    let blocks = vec![Block::paragraph(text), Block::Table(table), Block::List(explanations)];
    Section { id: "flush", title: "Evidence of flushing", in_summary: true, blocks }
}

pub fn skipped(results: &Results) -> Section {
    let mut items = Vec::new();
    for skipped in &results.skipped {
        let server = skipped.server.as_ref().map(|name| format!(" on {name}")).unwrap_or_default();
        items.push(format!("{}{server} was skipped: {}", skipped.name, skipped.reason));
    }
    for scenario in &results.scenarios {
        for measurement in scenario.measurements.iter().filter(|it| 0 < it.failures) {
            let series = Series::new(results, &measurement.server, measurement.protocol);
            let example = measurement.failure_example.as_ref().map(|it| format!(", such as: {it}"));
            items.push(format!(
                "{} on {}, {}, had {}{}",
                scenario.name,
                series.label,
                scenario.setup,
                counted(measurement.failures, "failed call"),
                example.unwrap_or_default()
            ));
        }
    }
    let block = match (items.is_empty(), &results.incomplete) {
        (false, _) => Block::List(items),
        (true, None) => Block::paragraph("Nothing was skipped, and no workload had a failed call."),
        (true, Some(_)) => {
            Block::paragraph("The run ended early. Until then, nothing was skipped.")
        }
    };
    Section { id: "skipped", title: "Skipped and failed", in_summary: true, blocks: vec![block] }
}

pub fn method(results: &Results) -> Section {
    let settings = &results.settings;
    let placement = if settings.remote {
        "The servers were running already. Their CPU time and memory come from their /metrics, and \
         include whatever else they served meanwhile."
    } else {
        "The benchmark started every server itself, with its data on the same disk. All members of \
         a cluster shared the same CPUs, and talked over loopback."
    };
    let rounds = format!(
        "Each workload ran for {} of at least {} per server. The servers took turns, so that a \
         change in the machine's speed affects them alike. A value is the median of its rounds.",
        counted(settings.rounds.into(), "round"),
        units::seconds(settings.round_s)
    );
    let items = [
        placement,
        &rounds,
        "The same generator ran the same workloads on every server, over etcd's gRPC API. Results \
         labelled \"binary\" use corestone's own protocol, which etcd's clients do not speak.",
        "CPU time and written bytes go on counting for a while after the load, so that deferred \
         work is charged to the server that deferred it. A quick run can miss some of that work. \
         The throughput of writes is no higher than the server's CPUs can keep up with that work.",
        "At a fixed rate, latency counts from when a call was due, so a stall counts against every \
         call that it delays. With a fixed number of calls in flight, it counts from when the call \
         was sent.",
        "A value is marked † if the generator was the limit: its busiest thread was nearly full \
         while the server was not, or it sent calls late. A rate is then a lower bound and a \
         latency an upper bound, and a ratio can be wrong in either direction.",
        "report.json holds every round.",
    ];
    let mut table = Table::new(&["Workload", "Operation", "Load", "Data"], &[]);
    for (setup, scenarios) in by_setup(results) {
        table.rows.push(Row::Group(setup.to_string()));
        for it in scenarios {
            let name = Cell::new(&it.name).detailed(&it.description);
            let texts = [it.operation.clone(), pacing(&it.load), data(&it.load)];
            table.push([name].into_iter().chain(texts.map(Cell::new)));
        }
    }
    let blocks = vec![
        Block::List(items.map(str::to_owned).to_vec()),
        Block::Folded("The parameters of every workload", table),
    ];
    Section { id: "method", title: "Method", in_summary: false, blocks }
}

fn pacing(load: &Load) -> String {
    let connections = counted(load.connections as u64, "connection");
    let in_flight = load.calls_in_flight.map(|it| counted(it as u64, "call") + " in flight");
    let parts = [connections].into_iter().chain(in_flight).chain(load.rate_per_s.map(units::rate));
    parts.collect::<Vec<_>>().join(", ")
}

fn data(load: &Load) -> String {
    let values = load.value_bytes.map_or("various sizes".to_owned(), |it| units::bytes(it as f64));
    let key = units::bytes(load.key_bytes as f64);
    format!("{} of {key} ({}), values of {values}", counted(load.keys, "key"), load.distribution)
}
