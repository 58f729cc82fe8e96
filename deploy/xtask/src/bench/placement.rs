//! Converts the output of the scheduler's `place_rate` benchmark into the common result format.

use super::report::{Aim, Measurement, Spread};
use serde::Deserialize;

const RATE_MIN: f64 = 500_000.0;
/// The hosts that a perfect packing needs, divided by the hosts used: after filling,
/// and after many instances came and went.
const DENSITY_MIN: [f64; 2] = [0.998, 0.97];

/// The output of `place_rate --json`.
#[derive(Deserialize)]
pub struct Answer {
    rates: Vec<Rate>,
    densities: Vec<Density>,
}

#[derive(Deserialize)]
struct Rate {
    nodes: u64,
    strategy: String,
    fill_per_s: f64,
    churn_per_s: f64,
    scan_per_s: f64,
}

#[derive(Deserialize)]
struct Density {
    mix: String,
    fill: f64,
    churn: f64,
}

impl Answer {
    pub fn measurements(&self) -> Vec<Measurement> {
        let rates = self.rates.iter().flat_map(|rate| {
            let name = |what: &str| {
                format!(
                    "placements, {} nodes, {}, {what}",
                    rate.nodes, rate.strategy
                )
            };
            [
                measurement(name("filling"), "1/s", rate.fill_per_s, Some(RATE_MIN)),
                measurement(name("churn"), "1/s", rate.churn_per_s, Some(RATE_MIN)),
                measurement(name("by scan"), "1/s", rate.scan_per_s, None),
            ]
        });
        let densities = self.densities.iter().flat_map(|density| {
            let name = |what: &str| format!("packing density, {}, {what}", density.mix);
            let [fill, churn] = DENSITY_MIN;
            [
                measurement(name("filled"), "", density.fill, Some(fill)),
                measurement(name("after churn"), "", density.churn, Some(churn)),
            ]
        });
        rates.chain(densities).collect()
    }
}

fn measurement(name: String, unit: &str, value: f64, at_least: Option<f64>) -> Measurement {
    Measurement {
        name,
        unit: unit.to_owned(),
        ours: Spread::single(value),
        peer: None,
        ratio: None,
        aim: at_least.map(Aim::AtLeast),
        met: at_least.map(|limit| value >= limit),
        note: String::new(),
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn the_schedulers_answer_becomes_measurements() {
        let text = r#"{"rates":[{"nodes":100,"strategy":"pack","fill_per_s":600000,
            "churn_per_s":400000,"scan_per_s":9}],
            "densities":[{"mix":"small","fill":0.999,"churn":0.5,"fill_hosts":1.0}]}"#;
        let answer: Answer = serde_json::from_str(text).expect("its JSON");
        let measurements = answer.measurements();
        let met: Vec<_> = measurements
            .iter()
            .map(|measurement| measurement.met)
            .collect();
        let expected = [Some(true), Some(false), None, Some(true), Some(false)];
        assert_eq!(met, expected);
        assert_eq!(measurements[0].name, "placements, 100 nodes, pack, filling");
    }
}
