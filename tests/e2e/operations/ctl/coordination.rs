//! Tests `add`, `append`, `claim`, `queue`, `put --ttl`, `ls`, `fence` and `--max-txn-ops`.

use std::path::Path;
use std::process::Command;

use corestone_client::{Options, ShardedClient};
use kit::runtime::block_on;
use kit::tool::{Running, Tool, binary_endpoint, member};
use kit::wait::TIMEOUT;
use rustix::process::Signal;
use serde_json::{Value, json};

fn json_of(ctl: &Tool, line: &str) -> Value {
    ctl.with("-w json").ok(line).parse().unwrap()
}

#[test]
fn the_commands_work_with_shards_without_them_and_over_grpc() {
    let member = member(&["--cores=1"]);
    let ctl = Tool::ctl(&member);
    ctl.ok("keyspace create wide --shards=3");
    // A size limit makes the commands use gRPC.
    let (wide, grpc) = (ctl.with("--keyspace=wide"), ctl.with("--max-recv-bytes=1MB"));
    for ctl in [&wide, &ctl, &grpc] {
        ctl.ok("del '' --prefix");
        lists(ctl);
        writes(ctl);
        claims(ctl);
    }
    // `fence` must not make a released abbreviation ambiguous.
    assert_eq!(ctl.ok("f --help"), ctl.ok("follow --help"));
    wide.fails("append q/ v", 1, "needs a tag");
    wide.fails("ls --rev=2", 1, "use a cursor");
    let cursor = json_of(&wide, "ls")["cursor"].as_str().unwrap().to_owned();
    wide.ok("put later 1");
    assert_eq!(wide.ok(&format!("ls l --cursor={cursor}")), "");
    for flag in ["--lease=1", "--prev-kv", "--ignore-value", "--ignore-lease"] {
        ctl.fails(&format!("put k v --ttl=9 {flag}"), 128, "cannot be used with");
        ctl.fails(&format!("put k v --if-absent {flag}"), 128, "cannot be used with");
    }
    ctl.fails("put k v --if-absent", 128, "--ttl");
    for line in ["add n 1", "put k v --ttl=9", "ls", "txn < \nadd n 1\n\n\n"] {
        ctl.with("-w fields").fails(line, 4, "not supported");
    }

    let options = Options { request_timeout: TIMEOUT, ..Options::new([binary_endpoint(&member)]) };
    block_on(async {
        let client = ShardedClient::connect(options.in_keyspace("wide")).await.unwrap();
        let guard = client.session(600).await.unwrap().lock("lock").await.unwrap();
        client.fenced(&guard).raise().await.unwrap();
    });
    assert_eq!(ctl.ok("fence remove ''"), "0\n");
    assert_eq!(wide.ok("fence remove {lock}/ --keyspace=wide/1"), "1\n");
    assert_eq!(json_of(&wide, "fence remove {lock}/"), json!({"removed": 2}));
}

fn lists(ctl: &Tool) {
    for key in ["a/1", "a/2/x", "a/2/y", "b:1", "c\x1b\n"] {
        ctl.ok(&format!("put {key} v"));
    }
    assert_eq!(ctl.ok("ls"), "a/\nb:1\nc\\u{1b}\\n\n");
    assert_eq!(ctl.ok("ls a/ --consistency=s"), "a/1\na/2/\n");
    assert_eq!(ctl.ok("ls b --delimiter=: --hex"), "\\x62\\x3a\n");
    let page = json_of(ctl, "ls --limit=1");
    assert_eq!((&page["kvs"], &page["more"]), (&json!([{"key": "YS8="}]), &json!(true)));
}

fn writes(ctl: &Tool) {
    assert_eq!(ctl.ok("add {t}n -3 --min -3"), "-3\n");
    ctl.fails("add {t}n 4 --max 0", 1, "outside its bounds");
    assert_eq!(json_of(ctl, "add {t}n 3")["value"], 0);

    let granted = ctl.ok("put up 1 --ttl=600 --if-absent");
    let lease = granted.split(' ').nth(1).unwrap();
    assert_eq!(granted, format!("lease {lease} granted with TTL(600s)\n"));
    ctl.fails("put up 2 --ttl=600 --if-absent", 1, "the key exists");
    assert!(ctl.ok(&format!("lease timetolive {lease} --keys")).contains("keys([up])"));
    let replaced = json_of(ctl, "put up --ttl=600 < 3");
    assert_eq!(replaced["lease"], json_of(ctl, "get up")["kvs"][0]["lease"]);

    let lease = json_of(ctl, "lease grant 600")["ID"].as_i64().unwrap();
    let key = ctl.ok(&format!("append {{t}}/ --lease={lease:x} < job"));
    let stored = &json_of(ctl, &format!("get {}", key.trim()))["kvs"][0];
    assert_eq!((&stored["value"], &stored["lease"]), (&json!("am9i"), &json!(lease)));

    let txn = "txn < val(\"{t}n\") = \"0\"\n\nput {t}p v\nadd {t}n -1\nappend {t}/ v\nget {t}n\n\n\
               del {t}p\nput {t}k v --ttl 600\n\n";
    let (output, last) = (ctl.ok(txn), ctl.ok("ls {t}/").replace(&key, ""));
    assert_eq!(output, format!("SUCCESS\n\nOK\n\n-1\n\n{last}\n{{t}}n\n-1\n"));
    let failed = json_of(ctl, txn);
    assert_eq!(failed["responses"][0]["Response"]["response_delete_range"]["deleted"], 1);
    assert_eq!(failed["computed"][0]["TTL"], 600);
}

fn claims(ctl: &Tool) {
    let keys = ["a", "b", "c"].map(|job| ctl.ok(&format!("queue add {{q}} {job}")));
    let lease = json_of(ctl, "lease grant 600")["ID"].as_i64().unwrap();
    let claim = format!("claim {{q}}/jobs/ {{q}}/claims/ --lease={lease:x}");
    assert_eq!(ctl.ok(&claim), format!("{}a\n", keys[0]));
    let rest = ctl.ok(&format!("txn < \n{claim} --limit=9\nadd {{q}}n 1\n\n\n"));
    assert_eq!(rest, format!("SUCCESS\n\n{}b\n{}c\n\n1\n", keys[1], keys[2]));
    assert_eq!(ctl.ok(&claim), "");
    ctl.fails("claim {q}/ {q}/claims/ --lease=1", 1, "neither may begin");
    ctl.ok(&format!("lease revoke {lease:x}"));
}

#[test]
fn a_worker_runs_a_program_for_each_job_and_puts_back_the_one_that_fails() {
    let member = member(&["--cores=1"]);
    let ctl = Tool::ctl(&member);
    let keys = ["0", "0", "3"].map(|code| ctl.ok(&format!("queue add q {code}")));
    let work = |script| ["queue", "work", "q", "--", "sh", "-c", script];
    let failed = ctl.run_words(&work("echo $JOB_KEY; exit $(cat)"));
    assert_eq!(failed.stdout, keys.concat());
    failed.fails_with("exit status 3");
    assert_eq!(ctl.ok("get q/ --prefix"), format!("{}3\n", keys[2]));

    let worker = Running::start(&mut ctl.command(work("echo finished $(cat)")));
    worker.line_with("finished 3");
    ctl.ok("queue add q < later");
    worker.line_with("finished later");
    ctl.wait_for("get q/jobs/ --prefix --count-only -w fields", "\"Count\" : 0");
    worker.signal(Signal::TERM);
    worker.ends_with(0, "");
    assert_eq!(ctl.ok("lease list"), "found 0 leases\n");
}

#[test]
fn with_attempts_a_worker_goes_on_and_its_failed_jobs_can_be_listed_and_retried() {
    let member = member(&["--cores=1"]);
    let ctl = Tool::ctl(&member);
    let keys = ["3", "4", "0"].map(|code| ctl.ok(&format!("queue add q {code}")));
    let script = "echo $JOB_FIRST_KEY $JOB_FAILURES; exit $(cat)";
    let work = ["queue", "work", "q", "--attempts=1", "--", "sh", "-c", script];
    let worker = Running::start(&mut ctl.command(work));
    worker.line_with(keys[2].trim());
    worker.signal(Signal::STOP);
    let failed = ctl.ok("queue failed q");
    let [first, "3", second, "4"] = Vec::from_iter(failed.lines())[..] else { panic!("{failed}") };
    assert!(first.ends_with(&format!("-retry-1-{}", keys[0].trim())), "{first}");
    assert_eq!(json_of(&ctl, "queue failed q")["count"], 2);

    assert!(ctl.ok(&format!("queue retry q {second}")).ends_with(&format!("-retry-0-{}", keys[1])));
    ctl.fails(&format!("queue retry q {second}"), 1, "no failed job");
    assert!(ctl.ok("queue retry q").ends_with(&keys[0]));
    assert_eq!(ctl.ok("queue failed q") + &ctl.ok("queue retry q"), "");
    worker.signal(Signal::CONT);
    while ctl.ok("queue failed q").lines().count() < 4 {}
    worker.signal(Signal::TERM);
    worker.ends_with(0, "has failed: exit status 4");
}

#[test]
fn a_worker_passes_signals_on_and_ends_its_program_s_children_before_the_job_returns() {
    let member = member(&["--cores=1"]);
    let ctl = Tool::ctl(&member);
    let key = ctl.ok("queue add q job");
    // The first orphan ends by itself, and must vanish. The second has its own session.
    let script = "brief=$(sleep 0.1 >/dev/null & echo $!); while kill -0 $brief 2>/dev/null; do :; done; \
                  setsid sleep 600 & echo child $!; wait";
    for signal in [Signal::TERM, Signal::HUP, Signal::QUIT] {
        let work = ctl.command(["queue", "work", "q", "--attempts=1", "--", "sh", "-c", script]);
        // The test itself may run with ignored signals.
        let mut command = Command::new("env");
        command.arg("--default-signal").arg(work.get_program()).args(work.get_args());
        let worker = Running::start(command.current_dir(member.data_directory()));
        let child = worker.line_with("child ").replace("child ", "/proc/");
        worker.signal(signal);
        worker.ends_with(255, "signal");
        assert!(!Path::new(child.trim()).exists(), "{child} still runs");
        assert_eq!(ctl.ok("get q/ --prefix"), format!("{key}job\n"));
    }
}

#[test]
fn a_keyspace_has_its_own_limit_on_transactions_and_ls_reads_it_in_pages() {
    const KEYS: usize = 1100;
    let member = member(&["--cores=1"]);
    let (ctl, directory) = (Tool::ctl(&member), tempfile::tempdir().unwrap());
    let keys: Vec<_> = (0..KEYS).map(|number| format!("{{t}}{number:04}")).collect();
    let txn = |count| format!("txn < \nput {} v\n\n\n", keys[..count].join(" v\nput "));
    let lines = |count| keys[..count].join("\n") + "\n";
    ctl.fails(&txn(129), 1, "too many operations");
    assert!(member.log().wait_for("keyspace update --max-txn-ops", TIMEOUT).is_some());
    assert!(!ctl.ok("keyspace status default").contains("txn-ops"));

    ctl.ok(&format!("keyspace update default --max-txn-ops={KEYS}"));
    ctl.ok(&txn(KEYS));
    ctl.ok("del {t}1050");
    assert!(ctl.ok("ls --rev=2") == lines(KEYS) && ctl.ok("ls --limit=1001") == lines(1001));
    let backup = directory.path().join("backup").display().to_string();
    ctl.ok(&format!("snapshot save {backup}"));
    ctl.ok("keyspace update default --max-txn-ops=0");
    ctl.fails(&txn(129), 1, "too many operations");

    ctl.ok(&format!("keyspace restore wide {backup} --shards=2 --max-txn-ops=129"));
    assert!(ctl.ok("keyspace status wide").contains("\n1, -, txn-ops, -, 129, -\n"));
    ctl.with("--keyspace=wide").ok(&txn(129));
    assert_eq!(json_of(&ctl, "ls --keyspace=wide")["count"], KEYS - 1);
    ctl.ok("keyspace create small --max-txn-ops=1");
    ctl.fails("txn --keyspace=small < \nadd a 1\nadd b 1\n\n\n", 1, "too many operations");
    ctl.fails("keyspace update small --max-txn-ops=10001", 1, "10000");
    ctl.fails("keyspace update small --max-txn-ops=2 --for-user=ann", 128, "cannot be used with");
}
