//! The `project` commands.

pub mod args;
mod closure;

use nube_client::Client;
use nube_client::error::{Context, Error, Result};
use nube_present::quota::{UNLIMITED, usage};
use nube_present::text::{escape, shell_word};
use nube_proto::v1::{
    CreateProjectRequest, DeleteProjectRequest, GetProjectRequest, IsolationClass,
    ListProjectsRequest, OnboardProjectRequest, Project, Quota, SetProjectIsolationRequest,
    SetProjectQuotaRequest,
};

use self::args::{Isolation, Onboard, Project as Verb, Quota as Flags};
use crate::commands::App;
use crate::config::credentials_file::CredentialsFile;
use crate::{confirm, files};

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    let client = app.client()?;
    match verb {
        Verb::Create { name, quota } => {
            let project = create(&client, name, &quota).await?;
            app.output.details(&project)
        }
        Verb::Onboard(args) => onboard(app, &client, args).await,
        Verb::List(filter) => {
            let request = ListProjectsRequest {
                labels: filter.labels(),
                ..Default::default()
            };
            let response = client.all("list projects", request).await?;
            app.output.list(&response, &response.projects)
        }
        Verb::Show { name } => {
            let project = get(&client, name.unwrap_or_default()).await?;
            app.output.details(&project)
        }
        Verb::Quota { name, quota } => {
            let project = get(&client, name.unwrap_or_default()).await?;
            let project = match quota.is_empty() {
                true => project,
                false => set(&client, &project, &quota).await?,
            };
            app.output.list(&project, &usage(&project))
        }
        Verb::Isolation { name, min, binding } => {
            let project = get(&client, name.unwrap_or_default()).await?;
            let project = match min {
                None => project,
                Some(min) => set_isolation(&client, &project, min, binding).await?,
            };
            app.output.details(&project)
        }
        Verb::Delete(args) if args.with_contents => closure::run(app, &client, args).await,
        Verb::Delete(args) => delete(app, &client, args.name, args.confirm).await,
    }
}

async fn delete(
    app: &App,
    client: &Client,
    name: String,
    confirm: crate::args::Confirm,
) -> Result<()> {
    // Confirm with the project's name even if an id was given.
    let project = get(client, name).await?;
    let credit = credit_left(client, &project).await?;
    let left = credit
        .as_ref()
        .map(|amount| format!(" ({amount} of credit is left)"));
    let loss = format!(
        "project {}{} and its network",
        project.name,
        left.unwrap_or_default()
    );
    confirm::ask(confirm, &loss, &project.name)?;
    let request = DeleteProjectRequest {
        request_id: client.request_id(),
        project: project.id.clone(),
    };
    let done = client.call("delete project", request).await;
    let done = done.map_err(|error| match error.reason() {
        "NOT_EMPTY" => error.hint("--with-contents deletes all of that too"),
        _ => error,
    })?;
    let name = escape(&project.name);
    let left = credit.map(|amount| {
        format!(
            "{} of credit stays in `cloudctl credit list`\n",
            escape(&amount)
        )
    });
    let left = left.unwrap_or_default();
    let render = |_| format!("deleted project {name}; its usage and its bill stay\n{left}");
    app.output.message(&done, render)
}

/// Returns the credit that remains once the project's usage is invoiced, if there is any.
async fn credit_left(client: &Client, project: &Project) -> Result<Option<String>> {
    let response = match nube_client::bill::accounts(client, &project.id).await {
        // A controller of 0.2.0 cannot tell.
        Err(error) if error.is_unimplemented() => return Ok(None),
        response => response?,
    };
    let balance = response
        .accounts
        .first()
        .map(|account| account.balance_nanos);
    let text = |nanos| {
        format!(
            "{} {}",
            nube_present::text::amount(nanos),
            response.currency
        )
    };
    Ok(balance.filter(|nanos| *nanos > 0).map(text))
}

async fn get(client: &Client, project: String) -> Result<Project> {
    let request = GetProjectRequest { project };
    client.call("show project", request).await
}

async fn create(client: &Client, name: String, flags: &Flags) -> Result<Project> {
    // The default quota is known only once the project exists, so a partial quota needs a second
    // request.
    let complete_quota = flags.merge_into(None);
    let is_partial = complete_quota.is_none() && !flags.is_empty();
    client.allow_mutations(if is_partial { 2 } else { 1 })?;
    let request = CreateProjectRequest {
        request_id: client.request_id(),
        name,
        quota: complete_quota,
        ..Default::default()
    };
    let project = client.call("create project", request).await?;
    match is_partial {
        true => set(client, &project, flags).await,
        false => Ok(project),
    }
}

async fn onboard(app: &App, client: &Client, args: Onboard) -> Result<()> {
    let ca = files::read_text(&app.locations()?.read()?.ca)?;
    let quota = args.quota.merge_into(None);
    let is_partial = quota.is_none() && !args.quota.is_empty();
    client.allow_mutations(if is_partial { 2 } else { 1 })?;
    nube_types::Name::general(&args.name).map_err(|rule| Error::usage(format!("NAME: {rule}")))?;
    // Reserve the file first, because the secret cannot be requested twice.
    let file = args
        .out
        .unwrap_or_else(|| format!("{}.toml", args.name).into());
    let file =
        files::Reserved::take(file).map_err(|error| error.hint("--out FILE names another file"))?;
    let request = OnboardProjectRequest {
        request_id: client.request_id(),
        name: args.name,
        user: args.user,
        quota,
        ttl_seconds: args.ttl.as_secs(),
        ..Default::default()
    };
    let name_taken_hint = "choose another name; `cloudctl access-key create --credentials FILE` \
                           gives an existing tenant a new file";
    let advise = |error: Error| match error.reason() {
        "NAME_TAKEN" => error.hint(name_taken_hint),
        _ => error,
    };
    let mut onboarded = client.call("onboard", request).await.map_err(advise)?;
    let project = onboarded.project.clone().unwrap_or_default();
    if !args.endpoints.is_empty() {
        onboarded.controllers = args.endpoints;
    }
    let credentials = CredentialsFile {
        endpoints: onboarded.controllers.clone(),
        project: project.name.clone(),
        // Only the file gets the token, so that it cannot end up in a log of this output.
        token: std::mem::take(&mut onboarded.token),
        ca,
    };
    let file = file.fill(credentials.text().context("the credentials")?.as_bytes())?;
    if is_partial {
        onboarded.project = Some(set(client, &project, &args.quota).await?);
    }
    let user = onboarded
        .access_key
        .as_ref()
        .map_or("", |key| &key.principal_name);
    let name = escape(&project.name);
    let user = escape(user);
    let file = shell_word(&file.display().to_string());
    app.output.message(&onboarded, |_| {
        format!(
            "created project {name} with its admin {user}\n\
             send {file} to {user} privately, who then runs: cloudctl login {file}\n"
        )
    })
}

async fn set(client: &Client, project: &Project, flags: &Flags) -> Result<Project> {
    let current = project.quota.unwrap_or_default();
    let quota = flags.merge_into(Some(&current)).unwrap_or(current);
    let request = SetProjectQuotaRequest {
        request_id: client.request_id(),
        project: project.id.clone(),
        quota: Some(quota),
        fields: nube_present::quota::fields_to_set(&current, &quota),
    };
    client.call("set quota", request).await
}

async fn set_isolation(
    client: &Client,
    project: &Project,
    min: Isolation,
    binding: bool,
) -> Result<Project> {
    let min = match min {
        Isolation::None => IsolationClass::None,
        Isolation::SharedKernel => IsolationClass::SharedKernel,
        Isolation::Hardware => IsolationClass::Hardware,
    };
    let request = SetProjectIsolationRequest {
        request_id: client.request_id(),
        project: project.id.clone(),
        isolation_min: min.into(),
        binding,
    };
    client.call("set isolation", request).await
}

impl Flags {
    fn is_empty(&self) -> bool {
        let limits = [
            self.instances,
            self.vcpus,
            self.memory_mib,
            self.disk_mib,
            self.ssh_keys,
            self.images,
            self.image_mib,
            self.addresses,
            self.exposed_ports,
            self.names,
            self.devices,
        ];
        limits.iter().all(Option::is_none)
    }

    /// Merges the flags over the current quota. `None` if a required limit is in neither.
    fn merge_into(&self, current: Option<&Quota>) -> Option<Quota> {
        // In the request that creates a project, 0 means the default for these limits, so a real 0
        // needs a second request.
        let optional = [
            self.addresses,
            self.image_mib,
            self.exposed_ports,
            self.names,
        ];
        if current.is_none() && optional.contains(&Some(0)) {
            return None;
        }
        let pick = |flag: Option<u64>, part: fn(&Quota) -> u64| flag.or(current.map(part));
        Some(Quota {
            instances: pick(self.instances, |quota| quota.instances)?,
            vcpus: pick(self.vcpus, |quota| quota.vcpus)?,
            memory_mib: pick(self.memory_mib, |quota| quota.memory_mib)?,
            disk_mib: pick(self.disk_mib, |quota| quota.disk_mib)?,
            ssh_keys: pick(self.ssh_keys, |quota| quota.ssh_keys)?,
            images: pick(self.images, |quota| quota.images)?,
            exposed_ports: pick(self.exposed_ports, |quota| quota.exposed_ports).unwrap_or(0),
            names: pick(self.names, |quota| quota.names).unwrap_or(0),
            devices: pick(self.devices, |quota| quota.devices).unwrap_or(0),
            addresses: self
                .addresses
                .or(current.map(|quota| quota.addresses))
                .unwrap_or(0),
            image_mib: self
                .image_mib
                .or(current.map(|quota| quota.image_mib))
                .unwrap_or(0),
        })
    }
}

/// Returns a quota without limits on instances, SSH keys and images. The rest has the cluster's defaults.
pub fn unlimited_quota() -> Quota {
    Quota {
        instances: UNLIMITED,
        vcpus: UNLIMITED,
        memory_mib: UNLIMITED,
        disk_mib: UNLIMITED,
        ssh_keys: UNLIMITED,
        images: UNLIMITED,
        image_mib: UNLIMITED,
        ..Quota::default()
    }
}

#[cfg(test)]
mod test {
    use nube_present::resource::identity::project::isolation;

    use super::*;
    use crate::golden::details;
    use crate::output::table::{Style, list};

    fn sample(name: &str) -> Project {
        Project {
            id: "p-0000000000000007".into(),
            labels: nube_types::Labels::new(),
            name: name.into(),
            quota: Some(Quota {
                instances: 10,
                vcpus: 20,
                memory_mib: 16_384,
                disk_mib: 102_400,
                ssh_keys: 100,
                images: UNLIMITED,
                addresses: 0,
                image_mib: 20_480,
                exposed_ports: 0,
                names: 0,
                devices: 0,
            }),
            used: Some(Quota {
                instances: 10,
                vcpus: 12,
                memory_mib: 2_560,
                disk_mib: 110_592,
                ssh_keys: 2,
                images: 1,
                addresses: 0,
                image_mib: 61,
                exposed_ports: 0,
                names: 0,
                devices: 0,
            }),
            created_at_ms: 1_790_000_000_000,
            revision: 42,
            isolation_min: IsolationClass::Hardware.into(),
            isolation_min_binding: IsolationClass::SharedKernel.into(),
            ..Project::default()
        }
    }

    #[test]
    fn projects_are_golden() {
        let mut free = sample("default");
        free.quota = Some(Quota {
            addresses: UNLIMITED,
            ..unlimited_quota()
        });
        let all = [free.clone(), sample("web")];
        let text = list(Style::default(), &all) + "\n" + &details(&all[1]);
        crate::golden::check_narrow("project", &text);
        let text = list(Style::default(), &usage(&free));
        assert_eq!(text.matches("unlimited").count(), 16, "{text}");
        assert!(!text.contains("18446744073709551615"), "{text}");
    }

    #[test]
    fn the_stricter_isolation_is_shown_with_its_origin() {
        let mut project = sample("web");
        assert_eq!(isolation(&project), "hardware at least");
        project.isolation_min = IsolationClass::None.into();
        assert_eq!(
            isolation(&project),
            "shared-kernel at least, required by the cluster"
        );
        project.isolation_min_binding = IsolationClass::None.into();
        assert_eq!(isolation(&project), "any");
    }

    #[test]
    fn flags_change_what_they_name_and_nothing_else() {
        let now = sample("web").quota.expect("a quota");
        let flags = Flags {
            vcpus: Some(8),
            images: Some(UNLIMITED),
            ..Flags::default()
        };
        let set = flags.merge_into(Some(&now)).expect("whole");
        assert_eq!(set, Quota { vcpus: 8, ..now });
        assert_eq!(flags.merge_into(None), None, "a part is not a quota");
        assert!(Flags::default().is_empty() && !flags.is_empty());
    }
}
