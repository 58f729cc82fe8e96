//! Every mutating RPC is played by the randomized test, or listed there with a reason.

use std::collections::BTreeSet;

use crate::finding::Finding;
use crate::tree::TextFile;

const LIST: &str = "tests/e2e/tests/e2e/randomized/methods.txt";

/// The first words of methods that only read, or open a stream to a guest.
const READS: &str =
    "Check Download Exec Explain Export Get List Open Preview Read Verify Watch Who";

/// Returns the methods that [`READS`] does not cover. A `request_id` does not identify them: logins
/// and uploads have none.
fn mutations(protos: &str) -> BTreeSet<&str> {
    let methods = protos.lines().filter_map(|line| {
        let (name, _) = line.trim().strip_prefix("rpc ")?.split_once('(')?;
        let mut rests = READS.split(' ').filter_map(|verb| name.strip_prefix(verb));
        rests
            .all(|rest| rest.starts_with(char::is_lowercase))
            .then_some(name)
    });
    methods.collect()
}

pub fn check(files: &[TextFile]) -> Vec<Finding> {
    let protos = files
        .iter()
        .filter(|file| file.path.starts_with("proto/nube/v1/"));
    let protos: String = protos.map(|file| file.text.as_str()).collect();
    let list = files.iter().filter(|file| file.path == LIST);
    let lines = list
        .flat_map(|file| file.text.lines())
        .filter(|line| !line.starts_with('#'));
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
        let api = "  rpc Get(A) returns (A)\n  rpc Set(stream B) returns (A)\n";
        let count = |list| check(&[file("proto/nube/v1/a.proto", api), file(LIST, list)]).len();
        assert_eq!(["played: Set", "", "why: Set Get"].map(count), [0, 1, 1]);
    }
}
