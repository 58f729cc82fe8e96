//! Path handling for file copies, shared by clients and hosts.

/// Splits a path into its directory and last component. The component is empty if the path means a
/// directory's contents: the root, or a path that ends in `.` or `..`.
pub fn split(path: &str) -> (&str, &str) {
    let path = path.trim_end_matches('/');
    let (directory, name) = path.rsplit_once('/').unwrap_or(("", path));
    let (directory, name) = match name {
        "" | "." | ".." => (path, ""),
        name => (directory, name),
    };
    (if directory.is_empty() { "/" } else { directory }, name)
}

#[cfg(test)]
mod test {
    use super::split;

    #[test]
    fn a_path_has_a_directory_and_a_name() {
        let table = [
            ("/srv/data", ("/srv", "data")),
            ("/srv/data//", ("/srv", "data")),
            ("/srv", ("/", "srv")),
            ("/", ("/", "")),
            ("/srv/.", ("/srv/.", "")),
            ("/srv/..", ("/srv/..", "")),
        ];
        for (path, parts) in table {
            assert_eq!(split(path), parts, "{path}");
        }
    }
}
