//! Chooses the instances of a command by their names or by their labels, and changes each.

use clap::Args;
use nube_client::Client;
use nube_client::error::{Error, Exit, Result};
use nube_present::text::plural;
use nube_proto::v1::Instance;
use nube_types::{Labels, label};

use crate::complete;

/// The keys and values of one `--label`.
pub type Pairs = Vec<(String, String)>;

// A doc comment here would replace the command's help in clap.
#[derive(Debug, Args)]
#[group(skip)]
pub struct Selection {
    /// Name or id of each instance, from `cloudctl list`.
    #[arg(value_name = "NAME", required_unless_present = "labels", add = complete::names("instance"))]
    pub instances: Vec<String>,

    /// Instead of names: all instances that carry this label; repeat for several.
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = label::parse_pairs, conflicts_with = "instances")]
    pub labels: Vec<Pairs>,
}

/// One chosen instance.
pub struct Target {
    pub name: String,
    /// The name or the id for the API.
    pub reference: String,
}

/// What a command has done to its instances.
pub struct Changed {
    pub instances: Vec<Instance>,
    /// The names of those that could not be changed.
    failed: Vec<String>,
    /// Whether labels chose the instances. An error then does not end the command, because the user
    /// cannot leave out the instance that has failed.
    pub is_by_label: bool,
}

impl Changed {
    fn record(&mut self, name: String, result: Result<Instance>) -> Result<()> {
        match result {
            Ok(instance) => self.instances.push(instance),
            Err(error) if self.is_by_label => {
                eprint!("{}", error.render());
                self.failed.push(name);
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Replaces each instance with the one that `wait` returns.
    pub async fn follow<Waiting: Future<Output = Result<Instance>>>(
        &mut self,
        wait: impl Fn(Instance) -> Waiting,
    ) -> Result<()> {
        for instance in std::mem::take(&mut self.instances) {
            self.record(instance.name.clone(), wait(instance).await)?;
        }
        Ok(())
    }

    /// Fails if any instance has failed.
    pub fn verdict(&self) -> Result<()> {
        if self.failed.is_empty() {
            return Ok(());
        }
        let count = plural(self.failed.len(), "instance");
        let error = Error::failed(format!(
            "{count} did not change: {}",
            self.failed.join(", ")
        ));
        Err(error.hint("remove the causes, and repeat the command"))
    }
}

impl Selection {
    pub fn is_by_label(&self) -> bool {
        !self.labels.is_empty()
    }

    /// Returns the named instances without a lookup, or else those with the labels, sorted by name.
    pub async fn targets(&self, client: &Client) -> Result<Vec<Target>> {
        if !self.is_by_label() {
            let named = |name: &String| Target {
                name: name.clone(),
                reference: name.clone(),
            };
            return Ok(self.instances.iter().map(named).collect());
        }
        let pairs = self.labels.concat();
        let labels = Labels::from_iter(pairs.iter().cloned());
        let mut instances = super::instance::list_all(client, labels, false)
            .await?
            .instances;
        // The request holds only the last value of a repeated key, and so matches too much.
        instances.retain(|instance| {
            pairs
                .iter()
                .all(|(key, value)| instance.labels.get(key) == Some(value))
        });
        if instances.is_empty() {
            let error = Error::new(
                Exit::NotFound,
                "--label: no instance has all of these labels",
            );
            return Err(error.hint("`cloudctl list -o wide` shows the labels"));
        }
        instances.sort_by(|a, b| a.name.cmp(&b.name));
        let targets = instances.into_iter().map(|instance| Target {
            name: instance.name,
            reference: instance.id,
        });
        Ok(targets.collect())
    }

    /// Calls `change` with the reference of each target.
    pub async fn change<Changing: Future<Output = Result<Instance>>>(
        &self,
        client: &Client,
        targets: Vec<Target>,
        change: impl Fn(String) -> Changing,
    ) -> Result<Changed> {
        client.allow_mutations(targets.len())?;
        let mut changed = Changed {
            instances: Vec::new(),
            failed: Vec::new(),
            is_by_label: self.is_by_label(),
        };
        for target in targets {
            changed.record(target.name, change(target.reference).await)?;
        }
        Ok(changed)
    }
}
