//! The order of the top-level folders, which keeps their dependencies free of cycles.

use crate::finding::Finding;
use crate::packages::{Package, Packages};

/// A crate may depend on crates of its own folder and of the folders after it.
const FOLDER_LAYERS: [&str; 8] = [
    "tests",
    "docs",
    "cli",
    "deploy",
    "agent",
    "controller",
    "scheduler",
    "proto",
];

pub fn check(packages: &Packages) -> Vec<Finding> {
    let mut findings = Vec::new();
    for package in packages.values().filter(|package| package.own) {
        let ids = package.needs.iter().chain(&package.needs_in_tests);
        let dependencies = ids.filter_map(|id| packages.get(id));
        for dependency in dependencies.filter(|dependency| dependency.own) {
            if layer(dependency) < layer(package) {
                let what = format!(
                    "depends on `{}` in `{}`",
                    dependency.name, dependency.folder
                );
                let advice = "move what both need to proto/shared";
                findings.push(Finding::new(&package.name, 0, "folders", what, advice));
            }
        }
    }
    findings
}

fn layer(package: &Package) -> Option<usize> {
    FOLDER_LAYERS
        .iter()
        .position(|folder| *folder == package.folder)
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::packages::test::graph;

    #[test]
    fn a_dependency_on_a_higher_folder_is_found() {
        for (image_folder, count) in [("cli", 1), ("controller", 0), ("proto", 0)] {
            let mut packages = graph(&[("nube-controller", &["nube-image"]), ("nube-image", &[])]);
            for (name, folder) in [
                ("nube-controller", "controller"),
                ("nube-image", image_folder),
            ] {
                packages.get_mut(name).expect("listed").folder = folder.to_owned();
            }
            assert_eq!(check(&packages).len(), count, "{image_folder}");
        }
    }
}
