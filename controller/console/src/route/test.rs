//! Checks that the console can do what a tenant can, or says why not.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

const CALLERS: [&str; 3] = [
    "CALLER_PROJECT_MEMBER",
    "CALLER_PROJECT_ADMIN",
    "CALLER_SIGNED_IN",
];
const READS: [&str; 4] = ["Get", "List", "Preview", "Watch"];

/// Returns the methods of one `.proto` file with which a tenant changes something.
fn changing_methods(proto: &str) -> Vec<String> {
    let methods = proto.split("\n  rpc ").skip(1).filter_map(|method| {
        let (name, rest) = method.split_once('(')?;
        let (options, _) = rest.split_once('}')?;
        let is_for_tenants = CALLERS.iter().any(|caller| options.contains(caller));
        let is_read = READS.iter().any(|verb| name.starts_with(verb));
        (is_for_tenants && !is_read).then(|| name.to_owned())
    });
    methods.collect()
}

#[test]
fn every_change_of_a_tenant_has_a_form_or_a_reason() -> std::io::Result<()> {
    let mut methods = BTreeSet::new();
    for file in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../proto/nube/v1"))? {
        methods.extend(changing_methods(&fs::read_to_string(file?.path())?));
    }
    let lines = include_str!("forms.txt")
        .lines()
        .filter(|line| !line.starts_with('#'));
    let forms = BTreeMap::from_iter(lines.filter_map(|line| line.split_once(' ')));
    let listed = BTreeSet::from_iter(forms.keys().map(|method| method.to_string()));
    let differing = Vec::from_iter(listed.symmetric_difference(&methods));
    assert!(differing.is_empty(), "update forms.txt: {differing:?}");

    let paths = BTreeSet::from_iter(crate::pages::routes().iter().map(|route| route.path));
    for (method, form) in forms {
        let is_reason = !form.starts_with('/') && form.ends_with('.');
        assert!(is_reason || paths.contains(form), "{method}: {form}");
    }
    Ok(())
}
