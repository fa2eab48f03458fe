//! Tests that a protected cluster is closed everywhere. Whichever way a keyspace came to exist, a client
//! without credentials, and one with root's former password or its token, can read and change nothing.

mod calls;
mod site;
mod visit;

use std::path::Path;

use kit::process::{Member, Release, etcd};
use kit::tool::Tool;
use site::Site;
use visit::{Group, log_in};

use crate::query::WAIT;
use crate::{corestone, run_in_pairs};

const FORMER: &str = "former";
const CURRENT: &str = "current";

fn protect(ctl: &Tool) {
    for line in [&format!("user add root:{FORMER}"), "user grant-role root root", "auth enable"] {
        ctl.ok(line);
    }
}

fn fill(site: &Site, names: &str) -> Vec<Group> {
    names.split(' ').map(|name| Group::fill(site, name)).collect()
}

fn change_password(site: &Site) {
    site.as_root(FORMER).ok(&format!("user passwd root --interactive=false < {CURRENT}"));
}

fn restart(site: &mut Site) {
    site.member.terminate();
    site.member.restart();
}

/// Counts the findings. They are printed at once, so that a later failure hides none.
#[derive(Default)]
struct Findings(usize);

impl Findings {
    fn visit(&mut self, cluster: &str, site: &Site, groups: &[Group]) {
        for finding in groups.iter().flat_map(|group| group.visit(site)) {
            eprintln!("{cluster}: {}", finding.escape_debug());
            self.0 += 1;
        }
    }
}

#[test]
fn no_keyspace_listener_or_protocol_serves_a_stranger() {
    let _guard = run_in_pairs();
    calls::assert_complete();
    let (folder, mut findings) = (tempfile::tempdir().unwrap(), Findings::default());
    upgraded_cluster(&mut findings);
    imported_cluster(&mut findings);
    fixed_keyspace_and_standby(&mut findings);
    new_cluster(folder.path(), &mut findings);
    restored_cluster(folder.path(), &mut findings);
    assert_eq!(findings.0, 0);
}

/// Leaves the backup `all` in `folder`, with the former password.
fn new_cluster(folder: &Path, findings: &mut Findings) {
    let (mut site, folder) = (Site::new(&["first"]), folder.display());
    site.member.restart();
    for line in [
        "keyspace create before",
        "keyspace create early-parts --shards=2",
        &format!("snapshot save {folder}/open.db"),
        &format!("keyspace restore early-copy {folder}/open.db"),
    ] {
        site.ctl().ok(line);
    }
    protect(&site.ctl());
    for line in [
        "keyspace create after",
        &format!("snapshot save --all {folder}/all"),
        "keyspace create parts --shards=2",
        &format!("keyspace restore open-copy {folder}/open.db"),
        &format!("keyspace restore resharded {folder}/all/after --shards=2"),
        "keyspace create again --open",
        "keyspace drop --yes again",
        "keyspace create again",
        "keyspace create reclosed --open",
        "keyspace update reclosed --open=false",
    ] {
        site.as_root(FORMER).ok(line);
    }
    site.add_ports(&["before", "after"]);
    restart(&mut site);
    let groups = fill(
        &site,
        "default first before early-parts/0 early-parts/1 early-copy after parts/0 parts/1 open-copy \
         resharded/0 resharded/1 again reclosed",
    );
    change_password(&site);
    findings.visit("new", &site, &groups);

    let mut joined = Site::new(&[]);
    let peer_url = joined.member.peer_url();
    site.as_root(CURRENT).ok(&format!("member add joined --peer-urls={peer_url}"));
    joined.member.set_name("joined");
    let members = [&site, &joined].map(|it| it.member.initial_cluster_entry()).join(",");
    joined.member.set_initial_cluster(&members, true);
    joined.member.restart();
    joined.as_root(CURRENT).ok("cluster check --wait=1m");
    findings.visit("joined", &joined, &groups[..4]);

    site.member.kill();
    joined.member.kill();
    joined.member.add_flag("--force-new-cluster");
    joined.member.restart();
    findings.visit("forced", &joined, &groups[..4]);
}

fn restored_cluster(folder: &Path, findings: &mut Findings) {
    let (mut site, folder) = (Site::new(&["first"]), folder.display());
    let member = &site.member;
    Tool::corestone().ok(&format!(
        "snapshot restore {folder}/all --data-dir={} --initial-cluster={} --initial-advertise-peer-urls={}",
        member.data_directory().display(),
        member.initial_cluster_entry(),
        member.peer_url()
    ));
    site.member.restart();
    site.as_root(FORMER).ok(&format!("keyspace restore --all {folder}/all"));
    let groups = fill(&site, "default first early-parts/1 after");
    change_password(&site);
    findings.visit("restored", &site, &groups);
}

fn fixed_keyspace_and_standby(findings: &mut Findings) {
    let mut member = Member::unstarted(&corestone(), &["--bcrypt-cost=4"]);
    member.add_fixed_keyspace("fixed");
    let mut source = Site::around(member, &["fixed"]);
    source.member.restart();
    protect(&source.ctl());
    source.as_root(FORMER).ok("user add copier:own");
    source.as_root(FORMER).ok("user grant-role copier root");
    let groups = fill(&source, "default fixed");

    let mut standby = Site::new(&["later"]);
    standby.member.add_flag(&format!("--follow={}", source.member.client_url()));
    standby.member.add_flag("--follow-user=copier");
    standby.member.add_flag("--follow-password=own");
    standby.member.restart();
    let copy = groups[0].copied_to(&standby);
    change_password(&source);
    findings.visit("with a fixed keyspace", &source, &groups);
    findings.visit("standby", &standby, std::slice::from_ref(&copy));

    let root = standby.as_root(CURRENT);
    root.ok("follow promote --leave-keyspaces --fence");
    root.ok(&format!("user passwd root --interactive=false < {FORMER}"));
    standby.as_root(FORMER).ok("keyspace create later");
    let groups = [copy.copied_to(&standby), Group::fill(&standby, "later")];
    change_password(&standby);
    findings.visit("promoted", &standby, &groups);
}

fn imported_cluster(findings: &mut Findings) {
    let Some(etcd) = etcd() else { return };
    let mut member = Member::start(&etcd, &["--bcrypt-cost=4"]);
    protect(&Tool::ctl_at(&member.client_url()));
    member.terminate();
    member.set_program(corestone());
    member.add_flag("--import-etcd-data");
    let mut site = Site::around(member, &["later"]);
    site.member.restart();
    log_in(&site, "default", FORMER);
    site.as_root(FORMER).ok("keyspace create later");
    let groups = fill(&site, "default later");
    change_password(&site);
    findings.visit("imported", &site, &groups);
}

fn upgraded_cluster(findings: &mut Findings) {
    let Some(release) = Release::last().binary() else { return };
    let mut site = Site::new(&["fixed"]);
    site.member.set_binary(Some(&release));
    site.member.restart();
    site.ctl().ok("keyspace create before");
    site.ctl().ok("keyspace create parts --shards=2");
    protect(&site.ctl());
    site.as_root(FORMER).ok("keyspace create after");
    site.member.set_binary(None);
    restart(&mut site);
    // The last release leaves this keyspace with the former password.
    let mut groups = fill(&site, "default after");
    change_password(&site);
    let (root, upgrade) =
        (site.as_root(CURRENT), "cluster upgrade --inherit-root=fixed,before,parts,after");
    WAIT.until("the upgrade", || root.run(upgrade).result());
    findings.visit("upgraded", &site, &groups);

    root.ok(&format!("user passwd root --interactive=false < {FORMER}"));
    groups = fill(&site, "fixed before parts/0 parts/1");
    change_password(&site);
    findings.visit("upgraded", &site, &groups);
}
