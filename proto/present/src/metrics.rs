//! Formats what an instance uses.

/// The share of all vCPUs that is busy.
pub fn percent(millicores: u64, vcpus: u32) -> String {
    // A vCPU has 1,000 millicores. Adding 5 rounds to the nearest percent.
    format!("{}%", (millicores / u64::from(vcpus.max(1)) + 5) / 10)
}
