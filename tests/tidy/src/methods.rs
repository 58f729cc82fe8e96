//! Every mutating RPC is played by the randomized test, or listed there with a reason.

use std::collections::BTreeSet;

use crate::finding::Finding;
use crate::tree::TextFile;

const LIST: &str = "tests/e2e/tests/e2e/randomized/methods.txt";

/// The methods whose request has a `request_id`.
fn mutations(protos: &str) -> BTreeSet<&str> {
    let has_id = |request: &str| {
        let message = protos.split_once(&format!("\nmessage {request} {{\n"));
        let fields = message.and_then(|(_, rest)| rest.split("\n}").next());
        fields.is_some_and(|it| it.contains("string request_id ="))
    };
    let methods = protos.lines().filter_map(|line| {
        let (name, rest) = line.trim().strip_prefix("rpc ")?.split_once('(')?;
        has_id(rest.split(')').next()?).then_some(name)
    });
    methods.collect()
}

pub fn check(files: &[TextFile]) -> Vec<Finding> {
    let protos = files
        .iter()
        .filter(|it| it.path.starts_with("proto/nube/v1/"));
    let protos: String = protos.map(|it| it.text.as_str()).collect();
    let list = files.iter().filter(|it| it.path == LIST);
    let lines = list
        .flat_map(|it| it.text.lines())
        .filter(|it| !it.starts_with('#'));
    let names = lines.filter_map(|line| line.split_once(':'));
    let listed: BTreeSet<&str> = names
        .flat_map(|(_, names)| names.split_whitespace())
        .collect();
    let differ = |name| {
        let what = format!("{name} is either a mutating RPC or listed here, but not both");
        Finding::new(
            LIST,
            0,
            "methods",
            what,
            "play it in the randomized test, or give a reason",
        )
    };
    (&mutations(&protos) ^ &listed)
        .into_iter()
        .map(differ)
        .collect()
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn an_unlisted_mutation_and_a_stale_entry_are_found() {
        let file = |path: &str, text: &str| TextFile {
            path: path.to_owned(),
            text: text.to_owned(),
        };
        let api = "  rpc Get(A) returns (A)\n  rpc Set(B) returns (A)\n\
                   message A {\n  string name = 1;\n}\nmessage B {\n  string request_id = 1;\n}\n";
        let count = |list| check(&[file("proto/nube/v1/a.proto", api), file(LIST, list)]).len();
        assert_eq!(["played: Set", "", "why: Set Get"].map(count), [0, 1, 1]);
    }
}
