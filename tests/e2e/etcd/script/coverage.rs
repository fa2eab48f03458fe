//! Checks that each field of each request, and each value of its enums, is compared with etcd. A field
//! that the server ignores shows only if some test sends it.

use std::collections::{BTreeMap, BTreeSet};

use kit::grpc::{Method, descriptors};
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, Value};

use super::expand::expand;
use super::{Script, script_path};
use crate::normalize::Normalizer;

/// The fields whose effect a script cannot record, each with the test that sends it to both servers.
const TESTED_IN_CODE: [(&str, &str); 3] = [
    ("etcdserverpb.MemberAddRequest.isLearner", include_str!("../lifecycle.rs")),
    ("etcdserverpb.WatchCreateRequest.fragment", include_str!("../load.rs")),
    ("etcdserverpb.WatchCreateRequest.progress_notify", include_str!("../lifecycle.rs")),
];

/// The fields that corestone adds to etcd's messages have numbers from this one on.
const OWN_FIELDS_MIN: u32 = 1_001;

#[test]
fn every_field_of_a_request_is_compared_with_etcd() {
    let mut unsent = BTreeSet::new();
    for service in descriptors().services().filter(|it| it.package_name() != "corestonepb") {
        service.methods().for_each(|method| add_fields(&method.input(), &mut unsent));
    }
    assert!(unsent.contains("authpb.UserAddOptions.no_password"));
    for file in script_path("any").parent().unwrap().read_dir().unwrap().map(Result::unwrap) {
        if !file.file_name().to_string_lossy().starts_with("etcdctl") {
            let script = Script::parse(&std::fs::read_to_string(file.path()).unwrap());
            requests_of(script).iter().for_each(|request| remove_fields(request, &mut unsent));
        }
    }
    for (field, test) in TESTED_IN_CODE {
        assert!(test.contains(&format!("{}: true", field.rsplit('.').next().unwrap())), "{field}");
        unsent.remove(field);
    }
    assert!(
        unsent.is_empty(),
        "show the effect of these in a script, and list any difference in docs/differences.md: \
         {unsent:#?}"
    );
}

fn add_fields(message: &MessageDescriptor, names: &mut BTreeSet<String>) {
    for field in message.fields().filter(|field| field.number() < OWN_FIELDS_MIN) {
        let name = field.full_name();
        let is_new = names.insert(name.to_owned());
        match field.kind() {
            Kind::Message(inner) if is_new => add_fields(&inner, names),
            Kind::Enum(all) => {
                let numbers = all.values().map(|it| it.number());
                let visible = numbers.filter(|number| *number != 0 || field.is_list());
                names.extend(visible.map(|number| format!("{name} = {number}")));
            }
            _ => {}
        }
    }
}

/// Removes the fields that are not at their default.
fn remove_fields(message: &DynamicMessage, names: &mut BTreeSet<String>) {
    for (field, value) in message.fields() {
        let name = field.full_name();
        names.remove(name);
        for value in value.as_list().unwrap_or(std::slice::from_ref(value)) {
            match value {
                Value::Message(inner) => remove_fields(inner, names),
                Value::EnumNumber(number) => _ = names.remove(&format!("{name} = {number}")),
                _ => {}
            }
        }
    }
}

fn requests_of(mut script: Script) -> Vec<DynamicMessage> {
    let normalizer = Normalizer { member_id: 1, base_revision: 1, ..Normalizer::default() };
    let (mut streams, mut requests) = (BTreeMap::new(), Vec::new());
    for step in script.cases_mut().into_iter().flat_map(|case| case.steps) {
        let command = expand(&step.command, &normalizer);
        let mut words = &command.split(' ').collect::<Vec<_>>()[..];
        while let ["with" | "as", _, rest @ ..] = words {
            words = rest;
        }
        match words {
            ["open", name, method] => _ = streams.insert(name.to_string(), Method::named(method)),
            ["send" | "submit", name, text @ ..] => {
                requests.push(streams[*name].request(&text.join(" ")));
            }
            [method, text @ ..] if method.contains('.') => {
                requests.push(Method::named(method).request(&text.join(" ")));
            }
            _ => {}
        }
    }
    requests
}
