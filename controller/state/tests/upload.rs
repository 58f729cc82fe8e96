//! Records the encoding of the upload commands.

mod fixture;

use fixture::recorded::record;
use fixture::upload;

#[test]
fn uploads_are_recorded() {
    record(
        "upload",
        &[
            upload(8, 2_048, false),
            upload(8, 2_048, true),
            upload(9, 1 << 20, false),
        ],
    );
}
