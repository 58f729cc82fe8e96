//! An unprivileged user with a credentials file follows `docs/guides/api.md`. Every `sh` block
//! runs, and must print what the block after it shows.

mod json;

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nube_harness::{Cloud, Size, eventually, run, shell};
use serde_json::Value;

const NOBODY: u32 = 65534;
const IMAGE: &str = "micro-container";

fn docs() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs")
}

struct Step<'a> {
    commands: &'a str,
    /// Some lines of the output, in order. `…` stands for any text.
    shown: &'a str,
}

fn steps(guide: &str) -> Result<Vec<Step<'_>>> {
    let mut blocks = guide.split("```").skip(1).step_by(2);
    let mut steps = Vec::new();
    while let Some(block) = blocks.next() {
        if let Some(commands) = block.strip_prefix("sh\n") {
            let shown = blocks.next().and_then(|next| next.strip_prefix('\n'));
            let shown = shown.with_context(|| format!("no output is shown for {commands}"))?;
            steps.push(Step { commands, shown });
        }
    }
    Ok(steps)
}

fn shows(output: &str, shown: &str) -> bool {
    let parts = shown.split(['\n', '…']).map(str::trim);
    let mut parts = parts.filter(|part| !part.is_empty());
    let rest = parts.try_fold(output, |rest, part| Some(rest.split_once(part)?.1));
    rest.is_some()
}

/// The user `nobody`, with copies of the programs, because the build may be in a private directory.
struct Tenant {
    dir: PathBuf,
    /// The address of the console.
    url: String,
}

impl Tenant {
    fn new(cloud: &Cloud) -> Result<Self> {
        // This program is in `TARGET/PROFILE/deps`.
        let own = std::env::current_exe()?;
        let built = own.ancestors().nth(2).context("no profile directory")?;
        let tools = built.with_file_name("api-tools");
        ensure!(
            tools.join("python/installed.txt").exists() && tools.join("grpcurl").exists(),
            "{} is incomplete: run `tests/api-tools`",
            tools.display()
        );
        let dir = cloud.scratch().join("tenant");
        let copy = |from: PathBuf, to: &str| {
            run(Command::new("cp").arg("-RH").arg(from).arg(dir.join(to)))?.ok()
        };
        fs::create_dir_all(dir.join("home"))?;
        copy(tools.join("python"), "tools")?;
        copy(tools.join("grpcurl"), "tools/bin/grpcurl")?;
        copy(built.join("cloudctl"), "tools/bin")?;
        copy(built.join("nube-example"), "tools/bin")?;
        copy(docs().join("examples/launch.py"), "home")?;
        run(Command::new("chmod").args(["-R", "a+rX"]).arg(&dir))?.ok()?;
        run(Command::new("chmod").arg("a+x").arg(cloud.scratch()))?.ok()?;
        chown(dir.join("home"), Some(NOBODY), Some(NOBODY))?;
        Ok(Self {
            dir,
            url: format!("https://{}", cloud.console_address(1)),
        })
    }

    fn onboard(&self, cloud: &Cloud) -> Result<()> {
        let file = self.dir.join("home/acme.toml");
        let out = file.to_str().context("a UTF-8 path")?;
        // A new cluster refuses these until it has raised its version.
        let admin = |args: &[&str]| {
            eventually(&args.join(" "), Duration::from_secs(30), || cloud.ctl(args))
        };
        admin(&["image", "publish", IMAGE])?;
        admin(&[
            "project", "onboard", "acme", "--user", "alice", "--out", out,
        ])?;
        Ok(chown(&file, Some(NOBODY), Some(NOBODY))?)
    }

    /// Runs a script in the home directory, with the variables that the guide starts from. Returns
    /// its standard output.
    fn run(&self, script: &str) -> Result<String> {
        let key = r#"$(grep -s '^token' acme.toml | cut -d '"' -f 2)"#;
        let variables = format!(
            "export URL={} KEY=\"{key}\" CURL_CA_BUNDLE=acme.toml",
            self.url
        );
        fs::write(
            self.dir.join("home/script"),
            format!("{variables}\n{script}"),
        )?;
        chown(self.dir.join("home/script"), Some(NOBODY), Some(NOBODY))?;
        let dir = self.dir.display();
        shell(&format!(
            "cd '{dir}/home'
             exec timeout 180 setpriv --reuid {NOBODY} --regid {NOBODY} --clear-groups \
                 env -i HOME='{dir}/home' PATH='{dir}/tools/bin:/usr/bin:/bin' sh -eu script"
        ))
    }

    /// Runs all steps in one shell, checks their outputs and returns them.
    fn follow(&self, steps: &[Step<'_>]) -> Result<Vec<String>> {
        // Outputs go to files, because a background command would keep a pipe open.
        let mut script = "exec >/dev/null 2>errors\n".to_owned();
        for (number, step) in steps.iter().enumerate() {
            let group = format!("{{\n{}}} >output-{number} 2>&1", step.commands);
            script += &match step.shown.contains("ERROR:") {
                true => format!("if {group}; then exit 1; fi\n"),
                false => format!("{group}\n"),
            };
        }
        let ended = self.run(&script);
        let read = |name: &str| fs::read_to_string(self.dir.join("home").join(name));
        let outputs = (0..steps.len()).map_while(|number| read(&format!("output-{number}")).ok());
        let outputs: Vec<String> = outputs.collect();
        ended.with_context(|| {
            let errors = read("errors").unwrap_or_default();
            format!("the outputs so far:\n{}{errors}", outputs.join("---\n"))
        })?;
        for (step, output) in steps.iter().zip(&outputs) {
            let Step { commands, shown } = step;
            ensure!(
                shows(output, shown),
                "{commands}printed:\n{output}\nbut the guide shows:\n{shown}"
            );
        }
        Ok(outputs)
    }
}

/// The distinct values of `key` in the objects of a JSON array.
fn values<'a>(array: &'a Value, key: &str) -> BTreeSet<&'a str> {
    let objects = array.as_array().into_iter().flatten();
    objects.filter_map(|object| object[key].as_str()).collect()
}

#[test]
#[ignore = "tests/run"]
fn a_tenant_launches_watches_and_reads_the_bill() -> Result<()> {
    // Not the shared cluster: a public image would appear in the other tests' projects.
    let cloud = Cloud::up_bare(Size {
        controllers: 1,
        nodes: 1,
    })?;
    let tenant = Tenant::new(&cloud)?;
    cloud.import(IMAGE)?;
    tenant.onboard(&cloud)?;
    assert_eq!(tenant.run("id -u")?.trim(), NOBODY.to_string());

    let guide = fs::read_to_string(docs().join("guides/api.md"))?;
    let steps = steps(&guide)?;
    let outputs = tenant.follow(&steps)?;
    let output_of = |command: &str| -> Result<&str> {
        let at = steps
            .iter()
            .position(|step| step.commands.contains(command));
        Ok(outputs[at.with_context(|| format!("the guide lacks {command}"))?].as_str())
    };
    let controllers = output_of("x-nube-controllers")?;
    let port = format!(":{}", cloud.base_port());
    assert!(controllers.trim().ends_with(&port), "{controllers}");

    // The repeated launch created nothing, and grpcurl showed the real bill.
    let launched: Value = serde_json::from_str(output_of("LAUNCH=")?)?;
    let billed: Value = serde_json::from_str(output_of("GetBill")?)?;
    let mut billed_ids = values(&billed["lines"], "instanceId");
    let first: Value = serde_json::from_str(
        output_of("curl --oauth2-bearer")?
            .lines()
            .next()
            .unwrap_or_default(),
    )?;
    billed_ids.retain(|id| first["instances"][0]["id"] != *id);
    assert_eq!(billed_ids, values(&launched["instances"], "id"));
    let bill = cloud.json(&["--project", "acme", "bill"])?;
    let names = BTreeSet::from(["from-python", "from-rust", "web"]);
    let mut billed_names = values(&bill["lines"], "instance_name");
    // The first example deletes its instance at once, which may be before it has run.
    billed_names.remove("hello");
    assert_eq!(billed_names, names, "{bill:#}");

    for example in ["python3 launch.py", "nube-example"] {
        let refused = tenant.run(&format!("! {example} acme.toml absent other 2>&1"))?;
        assert!(refused.contains("NOT_FOUND: image `absent`"), "{refused}");
    }

    let login = tenant.run("cloudctl login acme.toml")?;
    assert!(login.contains("logged in to project acme"), "{login}");
    let launch = format!("cloudctl launch {IMAGE} --name from-cloudctl --wait running");
    tenant.run(&format!("rm acme.toml; {launch}"))?;
    let list: Value = serde_json::from_str(&tenant.run("cloudctl list -o json")?)?;
    let names = values(&list["instances"], "name");
    assert!(names.contains("from-cloudctl"), "{list:#}");
    Ok(())
}
