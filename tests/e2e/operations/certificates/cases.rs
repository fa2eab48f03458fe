//! The table of certificates that `chains.rs` presents, with the expected verdict for each.

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use super::openssl::{ED25519, Openssl, P224, P384, P521, RSA, Recipe, SECP256K1, WEAK_RSA};

/// What becomes of a certificate. A refusal carries part of corestone's reason.
#[derive(Clone, Copy, Debug)]
pub enum Verdict {
    Accepted,
    /// Accepted from a client, and refused from the server at 127.0.0.1.
    ClientOnly,
    /// Accepted from a server, and refused from a client.
    ServerOnly,
    Refused(&'static str),
    /// etcd accepts it, and corestone does not.
    Unsafe(&'static str),
}

use Verdict::{Accepted, ClientOnly, Refused, ServerOnly, Unsafe};

/// The cases. Each has the files `NAME.pem` and `NAME.key`; `trusted.pem` has the CAs of all.
pub struct Cases {
    pub files: Openssl,
    pub verdicts: Vec<(&'static str, Verdict)>,
    trusted: String,
}

const UNKNOWN: Verdict = Refused("signed by unknown authority");
const NOT_CA: Verdict = Refused("it is not a CA");
const CRITICAL: Verdict = Refused("unhandled critical extension");
const NO_KEY_IDS: &str = "subjectKeyIdentifier=none\nauthorityKeyIdentifier=none";

impl Cases {
    pub fn make(files: Openssl) -> Cases {
        let mut cases = Cases { files, verdicts: Vec::new(), trusted: String::new() };
        cases.root("ca", &Recipe::ca(""));
        cases.end_certificates();
        cases.authorities();
        cases.intermediates();
        cases.trusted_directly();
        cases.dates();
        cases.forgeries();
        cases.files.write("trusted.pem", &cases.trusted);
        cases
    }

    fn trust(&mut self, name: &str) {
        self.trusted += &self.files.read(&format!("{name}.pem"));
    }

    fn root(&mut self, name: &str, recipe: &Recipe) {
        self.files.issue(name, name, recipe);
        self.trust(name);
    }

    fn case(&mut self, name: &'static str, issuer: &str, recipe: &Recipe, verdict: Verdict) {
        self.files.issue(name, issuer, recipe);
        self.verdicts.push((name, verdict));
    }

    /// Makes `name` present these certificates after its own.
    fn append(&self, name: &str, others: &[&str]) {
        let all = [&name].into_iter().chain(others);
        let text: String = all.map(|name| self.files.read(&format!("{name}.pem"))).collect();
        self.files.write(&format!("{name}.pem"), &text);
    }

    fn end_certificates(&mut self) {
        let (leaf, with) = (Recipe::leaf, Recipe::with);
        let long_serial = "-set_serial 0x0102030405060708091011121314151617181920212223";
        for (name, recipe, verdict) in [
            ("plain", leaf(""), Accepted),
            ("version-1", with(""), ClientOnly),
            (
                "host-in-common-name",
                with("keyUsage=digitalSignature").subject("/CN=127.0.0.1"),
                ClientOnly,
            ),
            ("is-a-ca", leaf("basicConstraints=critical,CA:TRUE"), Accepted),
            ("needless-path-length", leaf("basicConstraints=CA:FALSE,pathlen:0"), Accepted),
            ("any-usage", leaf("extendedKeyUsage=anyExtendedKeyUsage"), Accepted),
            (
                "critical-usage",
                leaf("extendedKeyUsage=critical,serverAuth,clientAuth,1.2.3"),
                Accepted,
            ),
            ("encipherment-only", leaf("keyUsage=critical,keyEncipherment"), Accepted),
            ("critical-policies", leaf("certificatePolicies=critical,1.2.3.4"), Accepted),
            ("critical-crl-points", leaf("crlDistributionPoints=critical,URI:ldap:ca"), Accepted),
            ("netscape-type", leaf("nsCertType=email\nnsComment=text"), Accepted),
            ("unknown-extension", leaf("1.2.3.4=ASN1:UTF8String:text"), Accepted),
            (
                "unusual-names",
                with(
                    "subjectAltName=critical,IP:127.0.0.1,DNS:*.etcd,DNS:a_b,DNS:*,\
                DNS:10.0.0.1,email:a@b.example,URI:spiffe://a.example/b,RID:1.2.3",
                ),
                Accepted,
            ),
            ("no-subject", leaf("").subject("/"), Accepted),
            (
                "unicode-subject",
                leaf("").subject("/CN=żółw+O=ü/emailAddress=a@b.example"),
                Accepted,
            ),
            ("named-like-its-ca", leaf(NO_KEY_IDS).subject("/CN=ca"), Accepted),
            ("version-1-named-like-its-ca", with("").subject("/CN=ca"), ClientOnly),
            ("serial-zero", leaf("").options("-set_serial 0"), Accepted),
            ("long-serial", leaf("").options(long_serial), Accepted),
            ("sha-512", leaf("").options("-sha512"), Accepted),
            ("p-384", leaf("").key(P384), Accepted),
            ("p-521", leaf("").key(P521), Accepted),
            ("ed25519", leaf("").key(ED25519), Accepted),
            ("rsa", leaf("").key(RSA), Accepted),
            ("for-clients", leaf("extendedKeyUsage=clientAuth"), ClientOnly),
            ("for-servers", leaf("extendedKeyUsage=serverAuth"), ServerOnly),
            ("for-mail", leaf("extendedKeyUsage=emailProtection"), Refused("lacks clientAuth")),
            ("critical-unknown", leaf("1.2.3.4=critical,ASN1:UTF8String:text"), CRITICAL),
            ("critical-netscape-type", leaf("nsCertType=critical,email"), CRITICAL),
            ("sha-1", leaf("").options("-sha1"), Refused("such as SHA-1")),
        ] {
            self.case(name, "ca", &recipe, verdict);
        }
    }

    fn authorities(&mut self) {
        let (ca, with, leaf) = (Recipe::ca, Recipe::with, Recipe::leaf(""));
        for (name, recipe, verdict) in [
            ("of-version-1", with(""), Accepted),
            ("of-sha-1-root", ca("").options("-sha1"), Accepted),
            ("of-ed25519", ca("").key(ED25519), Accepted),
            ("of-p-521", ca("").key(P521), Accepted),
            ("of-rsa", ca("").key(RSA), Accepted),
            ("of-weak-rsa", ca("").key(WEAK_RSA), Unsafe("RSA key has 1024 bits")),
            ("of-non-ca", with("basicConstraints=CA:FALSE"), NOT_CA),
            ("of-unconstrained", with("subjectKeyIdentifier=hash"), NOT_CA),
            ("of-crl-signer", ca("keyUsage=cRLSign"), NOT_CA),
            ("of-client-ca", ca("extendedKeyUsage=clientAuth"), ClientOnly),
            ("of-critical-unknown", ca("1.2.3.4=critical,ASN1:NULL"), CRITICAL),
            (
                "permitted",
                ca("nameConstraints=critical,permitted;IP:127.0.0.0/255.0.0.0"),
                Accepted,
            ),
            (
                "not-permitted",
                ca("nameConstraints=permitted;IP:10.0.0.0/255.0.0.0"),
                Refused("name constraints"),
            ),
            (
                "excluded",
                ca("nameConstraints=excluded;IP:127.0.0.0/255.0.0.0"),
                Refused("name constraints"),
            ),
        ] {
            self.root(&format!("{name}-ca"), &recipe);
            self.case(name, &format!("{name}-ca"), &leaf, verdict);
        }
        let pss = "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest";
        self.case("pss", "of-rsa-ca", &leaf.clone().options(pss), Accepted);
        let pss = "-sha1 -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest";
        self.case("pss-sha-1", "of-rsa-ca", &leaf.clone().options(pss), Refused("such as SHA-1"));

        self.root(
            "domain-ca",
            &ca("nameConstraints=permitted;DNS:a.example,excluded;DNS:x.a.example"),
        );
        self.case("dotted-user", "domain-ca", &leaf.clone().subject("/CN=ann.b.example"), Accepted);
        for (name, host, verdict) in [
            ("in-domain", "*.m.a.example", Accepted),
            ("outside-domain", "m.b.example", Refused("name constraints")),
            ("wildcard-over-excluded", "*.a.example", Refused("name constraints")),
        ] {
            let recipe = with(&format!("subjectAltName=IP:127.0.0.1,DNS:{host}"));
            self.case(name, "domain-ca", &recipe, verdict);
        }

        // The CA's certificate gets a new serial number and key identifier, and keeps its key.
        self.files.issue("renewed-ca", "renewed-ca", &ca(""));
        let recipe = Recipe::leaf("authorityKeyIdentifier=keyid,issuer:always");
        self.case("of-renewed", "renewed-ca", &recipe, Accepted);
        self.root("renewed-ca", &ca("subjectKeyIdentifier=01:02:03"));

        for (name, twin) in [("of-first-twin", "first-twin"), ("of-second-twin", "second-twin")] {
            self.root(twin, &ca("").subject("/CN=twin"));
            self.case(name, twin, &Recipe::leaf(NO_KEY_IDS), Accepted);
        }
    }

    fn intermediates(&mut self) {
        let (ca, with, leaf) = (Recipe::ca, Recipe::with, Recipe::leaf(""));
        self.root("short-ca", &with("basicConstraints=CA:TRUE,pathlen:0"));
        let too_long = Refused("path length");
        for (name, root, recipe, verdict) in [
            ("via-intermediate", "ca", ca(""), Accepted),
            ("via-same-name", "ca", ca(NO_KEY_IDS).subject("/CN=ca"), Accepted),
            ("via-any-policy", "ca", ca("inhibitAnyPolicy=critical,0"), Accepted),
            (
                "via-required-policy",
                "ca",
                ca("policyConstraints=requireExplicitPolicy:0"),
                Refused("policy"),
            ),
            ("via-version-1", "ca", with(""), NOT_CA),
            ("via-version-1-same-name", "ca", with("").subject("/CN=ca"), NOT_CA),
            ("via-leaf", "ca", with("basicConstraints=CA:FALSE"), NOT_CA),
            ("via-crl-signer", "ca", ca("keyUsage=cRLSign"), NOT_CA),
            ("via-sha-1", "ca", ca("").options("-sha1"), Refused("such as SHA-1")),
            ("via-p-224", "ca", ca("").key(P224), Accepted),
            ("via-secp256k1", "ca", ca("").key(SECP256K1), Refused("elliptic curve")),
            (
                "via-mail-ca",
                "ca",
                ca("extendedKeyUsage=emailProtection"),
                Refused("lacks clientAuth"),
            ),
            ("too-long", "short-ca", ca(""), too_long),
            ("too-long-same-name", "short-ca", ca("").subject("/CN=short-ca"), too_long),
        ] {
            let intermediate = format!("{name}-ca");
            self.files.issue(&intermediate, root, &recipe);
            self.case(name, &intermediate, &leaf, verdict);
            self.append(name, &[&intermediate]);
        }
        self.case("disordered", "via-intermediate-ca", &leaf, Accepted);
        self.append("disordered", &["ca", "plain", "via-intermediate-ca", "via-intermediate-ca"]);
        self.case("incomplete", "via-intermediate-ca", &leaf, UNKNOWN);
    }

    fn trusted_directly(&mut self) {
        let (leaf, with) = (Recipe::leaf, Recipe::with);
        for (name, recipe, verdict) in [
            ("own-ca", leaf("basicConstraints=CA:TRUE"), Accepted),
            ("own-non-ca", leaf("basicConstraints=CA:FALSE\nkeyUsage=digitalSignature"), Accepted),
            ("own-unconstrained", leaf(""), Accepted),
            ("own-version-1", with(""), ClientOnly),
            ("own-for-servers", leaf("extendedKeyUsage=serverAuth"), ServerOnly),
            ("own-critical-unknown", leaf("1.2.3.4=critical,ASN1:NULL"), CRITICAL),
        ] {
            self.case(name, name, &recipe, verdict);
            self.trust(name);
        }
        self.files.issue("unlisted-ca", "unlisted-ca", &Recipe::ca(""));
        self.case("pinned", "unlisted-ca", &leaf(""), Accepted);
        self.trust("pinned");
        for (name, recipe) in [("of-listed", Recipe::ca("")), ("of-listed-version-1", with(""))] {
            let listed = format!("{name}-ca");
            self.files.issue(&listed, "unlisted-ca", &recipe);
            self.trust(&listed);
            self.case(name, &listed, &leaf(""), Accepted);
        }
    }

    /// `openssl x509` cannot set dates in the past, so rcgen makes these.
    fn dates(&mut self) {
        let params = |name: &str, (from, until)| {
            let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
            params.distinguished_name.push(DnType::CommonName, name);
            params.not_before = rcgen::date_time_ymd(from, 1, 1);
            params.not_after = rcgen::date_time_ymd(until, 12, 31);
            params
        };
        let (always, past, future) = ((1960, 9999), (2000, 2001), (2200, 2201));
        for (name, ca_years, years, verdict) in [
            ("timeless", always, always, Accepted),
            ("expired", always, past, Refused("expired at 2001-12-31T00:00:00Z")),
            ("early", always, future, Refused("not valid before 2200-01-01T00:00:00Z")),
            ("of-expired", past, always, Refused("expired at 2001-12-31T00:00:00Z")),
            ("of-cross-signed", past, always, Accepted),
        ] {
            let mut ca = params(&format!("{name}-ca"), ca_years);
            ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            let ca = CertifiedIssuer::self_signed(ca, KeyPair::generate().unwrap()).unwrap();
            self.trusted += &ca.pem();
            self.files.write(&format!("{name}-ca.key"), &ca.key().serialize_pem());
            let key = KeyPair::generate().unwrap();
            let certificate = params(name, years).signed_by(&key, &ca).unwrap();
            self.files.write(&format!("{name}.pem"), &certificate.pem());
            self.files.write(&format!("{name}.key"), &key.serialize_pem());
            self.verdicts.push((name, verdict));
        }
        self.files.issue("of-cross-signed-ca", "ca", &Recipe::ca(""));
        self.append("of-cross-signed", &["of-cross-signed-ca"]);
    }

    fn forgeries(&mut self) {
        let leaf = Recipe::leaf("");
        self.case("self-signed", "self-signed", &leaf, UNKNOWN);
        self.case(
            "self-signed-like-the-ca",
            "self-signed-like-the-ca",
            &leaf.clone().subject("/CN=ca"),
            UNKNOWN,
        );
        self.files.issue("forged-ca", "forged-ca", &Recipe::ca("").subject("/CN=ca"));
        self.case("of-forged", "forged-ca", &Recipe::leaf(NO_KEY_IDS), UNKNOWN);
        self.append("of-forged", &["forged-ca"]);
        self.case("stolen", "ca", &leaf, Refused("not signed with its key"));
        // rustls cannot sign with the weak key, but the certificate is checked first.
        self.case("weak-rsa", "ca", &leaf.key(WEAK_RSA), Refused("RSA key has 1024 bits"));
        for name in ["stolen.key", "weak-rsa.key"] {
            self.files.write(name, &self.files.read("plain.key"));
        }
    }
}
