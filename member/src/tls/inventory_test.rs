//! Tests which certificates count, when they are due, and the renewal of a generated one.

use jiff::Timestamp;
use rcgen::{CertificateParams, DistinguishedName, DnType, IsCa, Issuer};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use tempfile::TempDir;

use super::*;
use crate::tls::authorities::Authorities;
use crate::tls::requirements::Requirements;
use crate::tls::verifier::Verifier;
use crate::tls::watched::ReloadLog;

const DAY_S: i64 = 24 * 3600;
/// The first and the last day of a certificate, counted from today.
type Days = (i64, i64);
const LASTING: Days = (-1_000, 1_000);
const ENDING: Days = (-1_000, 20);

fn day(number: i64) -> i64 {
    Timestamp::now().as_second() + number * DAY_S
}

struct Made {
    pem: String,
    issuer: Issuer<'static, rcgen::KeyPair>,
}

fn make(name: &str, days: Days, by: Option<&Made>) -> Made {
    make_with(rcgen::KeyPair::generate().unwrap(), name, days, by)
}

fn make_with(key: rcgen::KeyPair, name: &str, (from, until): Days, by: Option<&Made>) -> Made {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let time = |number| std::time::UNIX_EPOCH + std::time::Duration::from_secs(day(number) as u64);
    (params.not_before, params.not_after) = (time(from).into(), time(until).into());
    params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let certificate = match by {
        Some(by) => params.signed_by(&key, &by.issuer),
        None => params.self_signed(&key),
    };
    Made { pem: certificate.unwrap().pem(), issuer: Issuer::new(params, key) }
}

fn key_of(made: &Made) -> rcgen::KeyPair {
    rcgen::KeyPair::from_pem(&made.issuer.key().serialize_pem()).unwrap()
}

struct Site {
    folder: TempDir,
    inventory: Inventory,
}

impl Site {
    fn new(chain: &[&Made], trusted: &[&Made]) -> Site {
        let folder = tempfile::tempdir().unwrap();
        let [certificates, key, ca] = ["cert", "key", "ca"].map(|name| folder.path().join(name));
        for (path, all) in [(&certificates, chain), (&ca, trusted)] {
            std::fs::write(path, String::from_iter(all.iter().map(|it| &*it.pem))).unwrap();
        }
        std::fs::write(&key, chain[0].issuer.key().serialize_pem()).unwrap();
        let inventory = Inventory::of_dialer("", Some(&ca), Some(&KeyFiles { certificates, key }));
        Site { folder, inventory }
    }

    /// The certificates that are due on a day, each with what depends on it.
    fn due_on(&mut self, number: i64) -> Vec<String> {
        self.inventory.read();
        let due = self.inventory.certificates(day(number)).into_iter().filter(|it| it.is_due);
        let text = |it: Dated| {
            let dependent = it.dependent.map(|subject| format!(" for {subject}"));
            format!("{} {}{}", it.kind.name(), it.subject, dependent.unwrap_or_default())
        };
        due.map(text).collect()
    }

    fn accept(&self, client: &Made) {
        let (file, log) = (self.folder.path().join("ca"), ReloadLog::default());
        let verifier = Verifier {
            authorities: Authorities::load(Some(&file), &log).unwrap(),
            requirements: Requirements::default(),
            dialed_name: None,
            algorithms: default_provider().signature_verification_algorithms,
        };
        let der = CertificateDer::from_pem_slice(client.pem.as_bytes()).unwrap();
        verifier.verify_client_cert(&der, &[], UnixTime::now()).unwrap();
    }
}

const NONE: [&str; 0] = [];

#[test]
fn the_notice_is_a_month_or_the_last_sixth_of_a_short_life() {
    let root = make("root", (-1_000, 10_000), None);
    for (life, notice) in [(3_650, 30), (365, 30), (180, 30), (90, 15), (30, 5), (6, 1)] {
        let mut site = Site::new(&[&make("own", (0, life), Some(&root))], &[&root]);
        for quiet in [0, life * 2 / 3, life - notice - 1] {
            assert_eq!(site.due_on(quiet), NONE, "day {quiet} of {life}");
        }
        for due in [life - notice, life + 1] {
            assert_eq!(site.due_on(due), ["certificate /CN=own"], "day {due} of {life}");
        }
    }
}

#[test]
fn every_issuer_of_the_own_certificate_counts_also_after_its_expiry() {
    let (root, next) = (make("root", ENDING, None), make("next", LASTING, None));
    let between = make("between", ENDING, Some(&root));
    let own = make("own", LASTING, Some(&between));
    let mut site = Site::new(&[&own, &between], &[&root, &next]);
    for number in [0, 30] {
        let expected = ["intermediate /CN=between", "authority /CN=root for /CN=own"];
        assert_eq!(site.due_on(number), expected);
    }
    assert_eq!(Site::new(&[&own, &between], &[&next]).due_on(0), ["intermediate /CN=between"]);
}

#[test]
fn an_authority_beside_its_successor_counts_only_while_a_certificate_needs_it() {
    let (old, new) = (make("old", ENDING, None), make("new", LASTING, None));
    let own = make("own", LASTING, Some(&new));
    assert_eq!(Site::new(&[&own], &[&old]).due_on(0), ["authority /CN=old"]);
    let mut site = Site::new(&[&own], &[&old, &new]);
    assert_eq!([site.due_on(0), site.due_on(30)], [NONE; 2]);
    for number in 0..100 {
        site.accept(&make(&number.to_string(), LASTING, Some(&new)));
    }
    site.accept(&make("ann", (-1, 5), Some(&old)));
    assert_eq!(site.due_on(0), ["authority /CN=old for /CN=ann"]);
    assert_eq!(site.due_on(6), NONE);
    site.accept(&make("ann", LASTING, Some(&new)));
    assert_eq!(site.due_on(0), NONE);
}

#[test]
fn an_issuer_that_is_renewed_or_cross_signed_does_not_count() {
    let old = make("old", ENDING, None);
    let renewed = make_with(key_of(&old), "old", LASTING, None);
    let own = make("own", LASTING, Some(&old));
    let mut site = Site::new(&[&own], &[&old, &renewed]);
    site.accept(&make("ann", LASTING, Some(&old)));
    assert_eq!(site.due_on(0), NONE);

    let new = make("new", LASTING, None);
    let crossed = make_with(key_of(&old), "old", LASTING, Some(&new));
    assert_eq!(Site::new(&[&own, &crossed], &[&old, &new]).due_on(0), NONE);
}

#[test]
fn an_unusable_file_is_reported_and_its_last_contents_still_count() {
    let root = make("root", LASTING, None);
    let mut site = Site::new(&[&make("own", ENDING, Some(&root))], &[&root]);
    assert_eq!(site.inventory.read(), ["cert", "cacert"].map(|flag| (flag.to_owned(), None)));
    let stamps = site.inventory.stamps();
    std::fs::remove_file(site.folder.path().join("key")).unwrap();
    assert_ne!(site.inventory.stamps(), stamps);
    assert!(site.inventory.read()[0].1.as_ref().unwrap().contains("key cannot be used"));
    assert_eq!(site.due_on(0), ["certificate /CN=own"]);
}

#[test]
fn a_generated_certificate_is_renewed_with_its_key_when_that_is_due() {
    let folder = tempfile::tempdir().unwrap();
    let files =
        KeyFiles { certificates: folder.path().join("cert"), key: folder.path().join("key") };
    let parameters = SelfSigned { addresses: Vec::new(), validity_years: 1 };
    parameters.generate_if_missing(&files).unwrap();
    let key = std::fs::read(&files.key).unwrap();
    let mut inventory = Inventory::of_dialer("", None, Some(&files));
    inventory.generated = Some((parameters, files.clone()));
    let mut renews_on = |number| {
        let has_renewed = inventory.renew(day(number)).map(|(_, result)| result.unwrap()).is_some();
        assert_eq!(inventory.read()[0].1, None);
        assert!(!inventory.certificates(day(number))[0].is_due);
        has_renewed
    };
    // At the end, the clock is set back.
    assert_eq!([334, 336, 337, 2_000, 0].map(&mut renews_on), [false, true, false, true, true]);
    assert_eq!(std::fs::read(&files.key).unwrap(), key);
    std::fs::write(&files.key, "damaged").unwrap();
    assert!(renews_on(400));
}
