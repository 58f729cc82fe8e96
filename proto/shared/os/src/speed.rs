//! The script with which `doctor --prove` compares a guest with its host.

pub const SCRIPT: &str = include_str!("speed.sh");

/// Returns the MiB per second that the script's output has for `cpu`, `disk` or `network`.
pub fn mib_per_s(output: &str, name: &str) -> Option<f64> {
    let line = output.lines().find_map(|line| line.strip_prefix(name))?;
    let (mib, centiseconds) = line.trim().split_once(' ')?;
    let centiseconds = centiseconds.parse::<std::num::NonZeroU32>().ok()?;
    Some(f64::from(mib.parse::<u32>().ok()?) * 100.0 / f64::from(centiseconds.get()))
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn only_a_whole_line_is_a_speed() {
        let output = "cpu 800 250\ndisk 16 0\nnetwork 16\n";
        let speeds = ["cpu", "disk", "network"].map(|name| mib_per_s(output, name));
        assert_eq!(speeds, [Some(320.0), None, None]);
    }
}
