//! `class create`, and the file with the invitations' links.

use std::path::Path;

use nube_client::error::{Context, Result};
use nube_client::{Client, class};
use nube_present::resource::identity::child::{links, plan_totals};
use nube_present::text::{escape, plural, time};
use nube_proto::v1::{Child, ClassChange, ClassChangeKind, ClassPlan, ClassSpec, PlanClassRequest};

use super::args::Create;
use crate::commands::App;
use crate::commands::compute::timetable::Week;
use crate::output::progress::{Progress, warn};
use crate::output::table;
use crate::{confirm, files};

pub async fn run(app: &App, client: &Client, args: Create) -> Result<()> {
    let name = args.name;
    let week = args
        .hours
        .map(|lessons| Week::new(lessons, args.zone, args.lead));
    let hours = week.map(|week| week.message(args.binding)).transpose()?;
    let zone = super::time_zone(client, &name, hours.clone()).await?;
    let limits = args.settings.limits(&zone)?;
    let ends = time(limits.ends_at_ms());
    let spec = ClassSpec {
        hours,
        name: name.clone(),
        roster: files::read_argument(&args.roster)?.into(),
        image: args.image.unwrap_or_default(),
        lab: args.lab.unwrap_or_default(),
        instance_type: args.instance_type.unwrap_or_default(),
        quota: Some(args.settings.quota()),
        limits: Some(limits),
        invite: args.invite,
        email_column: args.email_column.unwrap_or_default(),
        team_column: args.team_column.unwrap_or_default(),
        domain: args.domain.unwrap_or_default(),
        renames: args.rename.into_iter().collect(),
    };
    let request = PlanClassRequest {
        spec: Some(spec.clone()),
    };
    let plan = client.call("plan class", request).await?;
    app.output.message(&plan, |style| {
        let changes = table::list(style, &plan.changes);
        let totals = plan_totals(&plan).with_if(!plan.changes.is_empty(), "new servers end", ends);
        format!("{}\n\n{}", changes.trim_end(), table::lines(totals))
    })?;
    if args.dry_run {
        return Ok(());
    }
    let deletions = class::deletions(&plan);
    if !deletions.is_empty() {
        let is_at_once = |change: &ClassChange| {
            change.kind() == ClassChangeKind::Delete && change.kept_until_ms == 0
        };
        let when = if plan.changes.iter().any(is_at_once) {
            ""
        } else {
            ", after the grace time"
        };
        let loss = format!("{} with all contents{when}", deletions.join(", "));
        confirm::ask(args.confirm, &loss, &name)?;
    }
    // The plan lists only the changes of children, and the hours belong to the class.
    if !plan.changes.is_empty() || spec.hours.is_some() {
        apply(client, &spec, &plan).await?;
    }
    if plan.needs_links {
        let path = args
            .links
            .unwrap_or_else(|| format!("{name}-links.csv").into());
        save_links(&class::children(client, &name).await?, &path).map_err(|error| {
            error.hint(format!(
                "the class exists; `cloudctl class links {name}` prints its links"
            ))
        })?;
    }
    eprintln!("`cloudctl class show {}` shows the class", escape(&name));
    Ok(())
}

async fn apply(client: &Client, spec: &ClassSpec, plan: &ClassPlan) -> Result<()> {
    let total = plan.changes.len();
    let progress = Progress::new();
    let track = progress.track(&spec.name);
    track.doing("applying the plan");
    let mut reported = 0;
    let report = |remaining: &ClassPlan| {
        let done = total.saturating_sub(remaining.changes.len());
        if done > reported {
            reported = done;
            track.done(&format!("{done} of {}", plural(total, "change")));
        }
    };
    let applied = class::apply(client, spec, plan, report).await;
    applied.map_err(|error| error.detail("what was made stays, and the same command continues"))?;
    Ok(())
}

/// Writes the invitations' links as CSV. Anyone who has a link can take that person's place, so the
/// file is private.
pub fn save_links(children: &[Child], path: &Path) -> Result<()> {
    let rows = links(children);
    // The first row is the header.
    let count = rows.len().saturating_sub(1);
    if count == 0 {
        warn("you have no open invitations to pass on, so no file was written");
        return Ok(());
    }
    files::replace_private(path, &nube_present::spreadsheet::csv(rows).context("csv")?)?;
    let path = escape(&path.to_string_lossy());
    eprintln!(
        "wrote {} to {path}; send each person only their own",
        plural(count, "link")
    );
    Ok(())
}
