//! Tests chain verification at chosen dates and with forged chains. The end-to-end tests compare
//! many more kinds of certificates with etcd.

use rcgen::{
    CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};

use super::*;

type Der = CertificateDer<'static>;
const ALWAYS: (i32, i32) = (2000, 2100);

fn params(name: &str, (from, until): (i32, i32)) -> CertificateParams {
    let mut params = CertificateParams::new(vec!["m.example".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = rcgen::date_time_ymd(from, 1, 1);
    params.not_after = rcgen::date_time_ymd(until, 1, 1);
    if name != "leaf" {
        params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    }
    params
}

/// Each certificate is signed by the one before it, the first by itself.
fn chain<const N: usize>(all: [CertificateParams; N]) -> [Der; N] {
    let mut issuer = None;
    all.map(|params| {
        let key = KeyPair::generate().unwrap();
        let certificate = match &issuer {
            None => params.self_signed(&key),
            Some(issuer) => params.signed_by(&key, issuer),
        };
        issuer = Some(Issuer::new(params, key));
        certificate.unwrap().der().clone()
    })
}

/// The results for a server and for a client, in the middle of `year`.
fn verify(trusted: &[Der], end: &Der, between: &[Der], year: i64) -> [Result<(), String>; 2] {
    let parse = |der: &Der| Certificate::parse(der, Origin::Trusted).unwrap();
    let trusted: Vec<_> = trusted.iter().map(parse).collect();
    let now_s = (year - 1970) * 31_557_600 + 15_000_000;
    let algorithms =
        rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms;
    let chain = Chain::parse(end, between).unwrap();
    [Purpose::Server, Purpose::Client].map(|purpose| {
        let result = chain.verify(&trusted, &Rules { purpose, now_s, algorithms });
        result.map(drop).map_err(|refusal| format!("{:?}: {refusal}", refusal.kind))
    })
}

fn assert_refused(results: [Result<(), String>; 2], reason: &str) {
    for result in results {
        assert!(format!("{result:?}").contains(reason), "{result:?} instead of {reason}");
    }
}

#[test]
fn the_dates_of_every_certificate_in_a_chain_count() {
    for short in ["root", "intermediate", "leaf"] {
        let [root, intermediate, leaf] = chain(
            ["root", "intermediate", "leaf"]
                .map(|name| params(name, if name == short { (2020, 2030) } else { ALWAYS })),
        );
        let (trusted, between) = ([root], [intermediate]);
        assert_eq!(verify(&trusted, &leaf, &between, 2025), [Ok(()), Ok(())], "{short}");
        assert_refused(verify(&trusted, &leaf, &between, 2019), "NotValidYet");
        assert_refused(verify(&trusted, &leaf, &between, 2030), "Expired");
    }
}

#[test]
fn a_renewed_root_takes_over_from_the_expired_one() {
    let key = KeyPair::generate().unwrap();
    let roots = [(2020, 2030), (2029, 2040)]
        .map(|years| params("root", years).self_signed(&key).unwrap().der().clone());
    let issuer = Issuer::new(params("root", ALWAYS), key);
    let leaf = params("leaf", ALWAYS).signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap();
    for year in [2025, 2035] {
        assert_eq!(verify(&roots, leaf.der(), &[], year), [Ok(()), Ok(())]);
    }
    assert_refused(verify(&roots, leaf.der(), &[], 2040), "Expired");
}

#[test]
fn the_path_length_and_the_purposes_of_a_root_count() {
    let mut root = params("root", ALWAYS);
    root.is_ca = IsCa::Ca(rcgen::BasicConstraints::Constrained(0));
    let [short, intermediate, leaf] =
        chain([root.clone(), params("intermediate", ALWAYS), params("leaf", ALWAYS)]);
    assert_refused(verify(&[short], &leaf, &[intermediate], 2025), "path length");
    root.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let [root, leaf] = chain([root, params("leaf", ALWAYS)]);
    let [server, client] = verify(&[root], &leaf, &[], 2025);
    assert_eq!(server, Ok(()));
    assert!(client.unwrap_err().starts_with("InvalidPurpose"));
}

#[test]
fn only_a_ca_signs_for_others() {
    let ca = || IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    for (is_ca, usages, may_sign) in [
        (ca(), vec![KeyUsagePurpose::KeyCertSign], true),
        (ca(), vec![], true),
        (ca(), vec![KeyUsagePurpose::CrlSign], false),
        (IsCa::ExplicitNoCa, vec![], false),
        (IsCa::NoCa, vec![], false),
    ] {
        let mut root = params("root", ALWAYS);
        (root.is_ca, root.key_usages) = (is_ca, usages);
        let [root, leaf] = chain([root, params("leaf", ALWAYS)]);
        assert_eq!(verify(&[root], &leaf, &[], 2025).map(|it| it.is_ok()), [may_sign; 2]);
    }
}

#[test]
fn a_trusted_certificate_is_accepted_for_its_own_dates_and_purposes() {
    let mut own = params("own", (2020, 2030));
    let any = chain([own.clone()]);
    assert_eq!(verify(&any, &any[0], &[], 2025), [Ok(()), Ok(())]);
    assert_refused(verify(&any, &any[0], &[], 2019), "NotValidYet");
    assert_refused(verify(&any, &any[0], &[], 2030), "Expired");
    own.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let server = chain([own]);
    assert_eq!(verify(&server, &server[0], &[], 2025).map(|it| it.is_ok()), [true, false]);
}

#[test]
fn a_change_of_any_byte_is_refused() {
    let [root, leaf] = chain(["root", "leaf"].map(|name| params(name, ALWAYS)));
    let trusted = [root];
    assert_eq!(verify(&trusted, &leaf, &[], 2025), [Ok(()), Ok(())]);
    for at in 0..leaf.len() {
        let mut changed = leaf.to_vec();
        changed[at] ^= 0x10;
        let changed = Der::from(changed);
        if Chain::parse(&changed, &[]).is_ok() {
            assert!(verify(&trusted, &changed, &[], 2025)[0].is_err(), "byte {at}");
        }
    }
}

#[test]
fn issuers_of_the_same_name_are_distinguished_by_their_keys() {
    let same = || chain([(); 3].map(|()| params("same", ALWAYS)));
    let ([root, intermediate, leaf], [other_root, other_intermediate, _]) = (same(), same());
    let between = [other_intermediate, intermediate];
    let trusted = [other_root, root];
    assert_eq!(verify(&trusted, &leaf, &between, 2025), [Ok(()), Ok(())]);
    assert_refused(verify(&trusted[..1], &leaf, &between, 2025), "UnknownIssuer");
    assert_refused(verify(&trusted, &leaf, &between[..1], 2025), "UnknownIssuer");
}

#[test]
fn a_presented_root_is_not_trusted() {
    let same = || chain(["root", "leaf"].map(|name| params(name, ALWAYS)));
    let ([root, _], [forged, leaf]) = (same(), same());
    let (trusted, between) = ([root], [forged]);
    assert_refused(verify(&trusted, &leaf, &between, 2025), "UnknownIssuer");
    assert_refused(verify(&trusted, &between[0], &[], 2025), "UnknownIssuer");
}

#[test]
fn the_search_for_an_issuer_is_bounded() {
    let [root, intermediate, leaf] =
        chain(["root", "intermediate", "leaf"].map(|name| params(name, ALWAYS)));
    let [decoy] = chain([params("intermediate", ALWAYS)]);
    let trusted = [root];
    let behind = |decoys| [vec![decoy.clone(); decoys], vec![intermediate.clone()]].concat();
    assert_eq!(verify(&trusted, &leaf, &behind(10), 2025), [Ok(()), Ok(())]);
    let too_many = behind(SIGNATURES_MAX as usize);
    assert_refused(verify(&trusted, &leaf, &too_many, 2025), "too many");
}

#[test]
fn an_ipv4_mapped_name_does_not_match_the_ipv4_address() {
    let is_valid = |name: &str| {
        let [der] = chain([CertificateParams::new(vec![name.to_owned()]).unwrap()]);
        let certificate = Certificate::parse(&der, Origin::Presented).unwrap();
        let claim = crate::tls::peer_address::AddressClaim::new([10, 0, 0, 1].into(), &der);
        let as_server = crate::tls::hostname::is_valid_for(&certificate, "10.0.0.1");
        (as_server, claim.unwrap().matches_without_dns())
    };
    assert_eq!(is_valid("10.0.0.1"), (true, Some(true)));
    assert_eq!(is_valid("::ffff:10.0.0.1"), (false, Some(false)));
}

#[test]
fn the_last_common_name_is_used() {
    let named = |names: &[(DnType, &str)]| {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        for (kind, name) in names {
            params.distinguished_name.push(kind.clone(), *name);
        }
        crate::tls::common_name_of(&chain([params])[0])
    };
    // The common name's OID in another form, because rcgen keeps only one value per `DnType`.
    let again = DnType::CustomDnType(vec![2, 5, 4, 3]);
    let both = [(DnType::CommonName, "root"), (DnType::OrganizationName, "o"), (again, "bob")];
    assert_eq!(named(&both).as_deref(), Some("bob"));
    assert_eq!(named(&both[..2]).as_deref(), Some("root"));
    assert_eq!(named(&both[1..2]), None);
    assert_eq!(named(&[(DnType::CommonName, "")]), None);
    assert_eq!(named(&[(DnType::CommonName, "root\0x")]).as_deref(), Some("root\0x"));
}
