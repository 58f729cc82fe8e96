//! Finds the children that a teacher names.

use std::collections::BTreeMap;

use nube_client::Client;
use nube_client::error::{Error, Exit, Result};
use nube_proto::v1::Child;

use super::args::Students;

/// Returns at least one child, because a class exists only through its children.
pub async fn whole_class(client: &Client, class: &str) -> Result<Vec<Child>> {
    unless_empty(nube_client::class::children(client, class).await?, class)
}

fn unless_empty(children: Vec<Child>, class: &str) -> Result<Vec<Child>> {
    if children.is_empty() {
        let error = Error::new(
            Exit::NotFound,
            format!("this project has no class `{class}`"),
        );
        return Err(error.hint("`cloudctl class list` shows its classes"));
    }
    Ok(children)
}

/// Returns each named child once. One unknown name fails the whole selection.
pub async fn select(client: &Client, students: &Students) -> Result<Vec<Child>> {
    choose(whole_class(client, &students.class).await?, students)
}

/// Like [`select`], and also finds those who were taken off the roster.
pub async fn select_with_removed(client: &Client, students: &Students) -> Result<Vec<Child>> {
    let mut children = nube_client::class::children(client, &students.class).await?;
    match nube_client::class::get_or_empty(client, &students.class).await {
        Err(error) if error.exit() == Exit::NotFound => {}
        class => children.extend(class?.removed),
    }
    choose(unless_empty(children, &students.class)?, students)
}

/// Returns the ids of the named children. For the whole class it returns none, as the API expects.
pub async fn named_ids(client: &Client, students: &Students) -> Result<Vec<String>> {
    let children = select(client, students).await?.into_iter();
    Ok(children
        .filter(|_| !students.names.is_empty())
        .map(|child| child.project_id)
        .collect())
}

fn choose(children: Vec<Child>, students: &Students) -> Result<Vec<Child>> {
    if students.names.is_empty() {
        return Ok(children);
    }
    let mut selected = BTreeMap::new();
    for name in &students.names {
        let child = find(&children, name)?;
        selected.insert(&child.project_name, child.clone());
    }
    Ok(selected.into_values().collect())
}

/// Returns the only child with this address, team, id or name.
pub fn find<'a>(children: &'a [Child], student: &str) -> Result<&'a Child> {
    let wanted = student.trim().to_lowercase();
    let matches = children.iter().filter(|child| is_named(child, &wanted));
    match Vec::from_iter(matches).as_slice() {
        [child] => Ok(child),
        [] => Err(
            Error::new(Exit::NotFound, format!("`{student}` is not in the class")).hint(
                "give an address, a team or a project from `cloudctl class show NAME -o wide`",
            ),
        ),
        [first, second, ..] => Err(Error::usage(format!(
            "`{student}` could mean {} or {}",
            first.project_name, second.project_name
        ))
        .hint("give the project's whole name")),
    }
}

fn is_named(child: &Child, wanted: &str) -> bool {
    let short_name = child.project_name.rsplit('.').next().unwrap_or_default();
    let addresses = child.people.iter().map(|person| person.email.as_str());
    let mut names = addresses.chain([
        short_name,
        &child.project_name,
        &child.project_id,
        &child.team,
    ]);
    !wanted.is_empty() && names.any(|name| name.to_lowercase() == wanted)
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn an_empty_or_ambiguous_name_selects_nobody() {
        let children = [
            ("uni.os-a", ""),
            ("uni.os-b", "Équipe"),
            ("uni.os-c", "os-a"),
        ]
        .map(|(name, team)| Child {
            project_name: name.into(),
            team: team.into(),
            ..Child::default()
        });
        for name in ["équipe", "os-b", "uni.os-b"] {
            assert_eq!(
                find(&children, name).expect("a child").project_name,
                "uni.os-b"
            );
        }
        assert_eq!(
            find(&children, "").expect_err("a refusal").exit(),
            Exit::NotFound
        );
        assert_eq!(
            find(&children, "os-a").expect_err("a refusal").exit(),
            Exit::Usage
        );
    }
}
