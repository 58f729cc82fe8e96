//! Depends on every library of the workspace. Cargo chooses a library's features from the selected
//! packages, and leaves out what only tests depend on. With this crate selected, the quick start
//! and the tests get the same features, and so share one build.
