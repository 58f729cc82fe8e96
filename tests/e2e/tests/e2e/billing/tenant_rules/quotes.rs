//! The property that a quote equals the bill: for a random launch, resize or attachment, an hour
//! costs what `cloudctl` or the console has shown before it, running and stopped.
//!
//! `NUBE_SEED` replays the cases of a failed run.

use anyhow::{Context, Result, ensure};
use nube_e2e::web::{Login, Visitor};
use nube_e2e::{containers, ctl};
use nube_harness::storage::text;
use nube_harness::{Cloud, Cloudctl};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::{hourly_bill, json, number};

const CASES_OF_EACH_KIND: usize = 4;
const TYPES: usize = 3;
/// Each line of the bill is rounded on its own.
const ROUNDING_NANOS: u64 = 8;
const HOURS_PER_MONTH: f64 = 730.0;
/// The console rounds a month's price to a cent, which is up to this much in an hour.
const CONSOLE_ROUNDING_NANOS: u64 = 6_900;

struct Tenant<'a> {
    cloud: &'a Cloud,
    visitor: Visitor,
    random: StdRng,
    /// What an hour costs without any instance or volume.
    base_nanos: u64,
}

#[test]
#[ignore = "suite billing"]
fn any_launch_resize_or_attachment_costs_what_it_is_quoted() -> Result<()> {
    let seed =
        std::env::var("NUBE_SEED").map_or_else(|_| Ok(rand::random()), |seed| seed.parse())?;
    let cloud = &containers(1)?;
    let login = Login::create(cloud, "customer", "member", &["--project", "default"])?;
    let mut tenant = Tenant {
        cloud,
        visitor: Visitor::logged_in(cloud, &login)?,
        random: StdRng::seed_from_u64(seed),
        base_nanos: 0,
    };
    tenant
        .play()
        .with_context(|| format!("replay it with NUBE_SEED={seed}"))?;
    cloud.verify_bill()
}

impl Tenant<'_> {
    fn play(&mut self) -> Result<()> {
        for index in 0..TYPES {
            let disk_mib = self.random.random_range(256..2048);
            let price_micros = self.random.random_range(1..100_000);
            self.run(&format!(
                "type create c9.kind{index} --containers --vcpus 1 --memory 128M \
                 --disk {disk_mib}M --price 0.{price_micros:06}"
            ))?;
        }
        // The image's line appears in its first whole second.
        self.base_nanos = self.cloud.until("the image is billed", || {
            let nanos = hourly_bill(self.cloud)?;
            ensure!(nanos > 0, "nothing is billed");
            Ok(nanos)
        })?;
        for _ in 0..CASES_OF_EACH_KIND {
            self.launch()?;
            self.resize()?;
            self.attach()?;
        }
        Ok(())
    }

    fn run(&self, line: &str) -> Result<()> {
        println!("cloudctl {line}");
        ctl(self.cloud, line).map(drop)
    }

    fn any_type(&mut self) -> String {
        format!("c9.kind{}", self.random.random_range(0..TYPES))
    }

    /// Returns the option, or with the same chance nothing.
    fn maybe(&mut self, option: String) -> String {
        match self.random.random() {
            true => format!(" {option}"),
            false => String::new(),
        }
    }

    fn assert_cost(&self, quoted_nanos: u64, tolerance_nanos: u64) -> Result<()> {
        self.cloud.until("the bill equals the quote", || {
            let billed = hourly_bill(self.cloud)?;
            let expected = self.base_nanos + quoted_nanos;
            let difference = billed.abs_diff(expected);
            ensure!(difference <= tolerance_nanos, "{billed}, not {expected}");
            Ok(())
        })
    }

    /// Compares the bill of the running instances with `running_nanos`. Then it stops them,
    /// compares it with `stopped_nanos`, and deletes them.
    fn assert_costs(
        &self,
        running_nanos: u64,
        stopped_nanos: u64,
        tolerance_nanos: u64,
    ) -> Result<()> {
        let listed = json(self.cloud, "list")?;
        let instances = listed["instances"].as_array().context("instances")?;
        let ids = instances.iter().map(|instance| text(instance, "id"));
        let ids = ids.collect::<Result<Vec<_>>>()?.join(" ");
        self.assert_cost(running_nanos, tolerance_nanos)?;
        self.run(&format!("stop {ids} --force --wait"))?;
        self.assert_cost(stopped_nanos, tolerance_nanos)?;
        self.run(&format!("delete {ids} --wait"))
    }

    /// Runs a command after its dry run. Returns the quotes while running and while stopped.
    fn run_quoted(&self, line: &str) -> Result<(u64, u64)> {
        let quote = json(self.cloud, &format!("{line} --dry-run"))?;
        self.run(line)?;
        let running_nanos = number(&quote["price_nanos_per_hour"])?;
        Ok((running_nanos, number(&quote["always_nanos_per_hour"])?))
    }

    fn launch_line(&mut self) -> String {
        let instance_type = self.any_type();
        format!("launch micro-container --name quoted --wait running --type {instance_type}")
    }

    fn launch(&mut self) -> Result<()> {
        let options = [
            format!("--disk {}M", self.random.random_range(2048..6000)),
            format!("--count {}", self.random.random_range(2..4)),
            format!("--new-volume {}M", self.random.random_range(64..4000)),
            "--expose 80".to_owned(),
        ];
        let line = self.launch_line() + &options.map(|option| self.maybe(option)).concat();
        let (running_nanos, stopped_nanos) = self.run_quoted(&line)?;
        self.assert_costs(running_nanos, stopped_nanos, ROUNDING_NANOS)
    }

    fn resize(&mut self) -> Result<()> {
        let launch = self.launch_line();
        self.run(&launch)?;
        self.run("stop quoted --force --wait")?;
        let disk = match self.random.random() {
            true => format!("--disk {}M", self.random.random_range(2048..6000)),
            false => "--keep-disk".to_owned(),
        };
        let line = format!(
            "resize quoted --type {}{}",
            self.any_type(),
            self.maybe(disk)
        );
        let (running_nanos, stopped_nanos) = self.run_quoted(&line)?;
        self.run("start quoted --wait")?;
        self.assert_costs(running_nanos, stopped_nanos, ROUNDING_NANOS)
    }

    /// A volume's price is quoted at its creation, and attaching it adds nothing.
    fn attach(&mut self) -> Result<()> {
        let launch = self.launch_line();
        let (running_nanos, stopped_nanos) = self.run_quoted(&launch)?;
        let size = format!("{}M", self.random.random_range(1024..8000));
        let form = self.visitor.form("/p/default/volumes/create")?;
        let form = form.with("name", "data").with("size_mib", &size);
        let form = form.with("backend", "local");
        let preview = self.visitor.submit(&form.with("_preview", "1"))?;
        let volume_nanos = added_hourly_nanos(&preview.body)?;
        self.visitor.submit(&form)?.with_status(303)?;
        self.run("volume attach data quoted")?;
        self.assert_costs(
            running_nanos + volume_nanos,
            stopped_nanos + volume_nanos,
            CONSOLE_ROUNDING_NANOS,
        )?;
        self.cloud.until("the volume is free", || {
            self.run("volume delete data --yes")
        })
    }
}

/// Reads the price that a form's preview shows.
fn added_hourly_nanos(page: &str) -> Result<u64> {
    let (_, quote) = page.split_once("Adds to the bill").context("no quote")?;
    let (before, _) = quote.split_once(" EUR per month").context("no price")?;
    let monthly = before.rsplit('>').next().context("no amount")?;
    let monthly: f64 = monthly.trim().parse()?;
    Ok((monthly * 1e9 / HOURS_PER_MONTH) as u64)
}
