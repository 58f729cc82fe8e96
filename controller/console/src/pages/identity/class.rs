//! Classes: their list, the teacher's table, and its downloads.

mod assistant;
pub mod child;
mod collection;
mod exam;
mod handout;
mod hours;
mod roster;
mod selection;
mod settings;
mod template;

use nube_client::class as calls;
use nube_client::error::{Error, Exit, Result};
use nube_present::resource::identity::child::{self as present, Class};
use nube_present::spreadsheet;
use nube_present::text::minute;
use nube_proto::v1::{self, Child};

use crate::pages::billing::bill::cost;
use crate::route::{Download, Route};
use crate::sitemap::Menu;
use crate::values::{segment, with_query};
use crate::view::{
    Button, Card, Choice, Command, Control, Field, Page, Part, Table, Tile, Tone, Value,
    for_browser,
};
use crate::visit::{Role, Visit};

const LIST: &str = "/classes";
/// A watch covers one project, so pages about its children poll instead.
const REFRESH_SECONDS: u32 = 5;

pub fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::page(LIST, list)
            .menu(Menu::Classes, 10, "Classes")
            .needs(Role::Staff)
            .offered_if(|visit| visit.who.may_have_children),
        Route::page("/classes/{class}", show),
        Route::download("/classes/{class}/table.csv", download_table),
        Route::download("/classes/{class}/links.csv", download_links),
        template::route(),
    ];
    routes.extend(
        [
            assistant::routes(),
            collection::routes(),
            exam::routes(),
            handout::routes(),
            hours::routes(),
        ]
        .into_iter()
        .flatten(),
    );
    routes.extend(child::routes());
    routes.extend(roster::routes());
    routes.extend(selection::routes());
    routes
}

fn path(class: &str, rest: &str) -> String {
    format!("{LIST}/{}{rest}", segment(class))
}

/// Returns the children of the URL's class. A class exists only while it has some.
async fn students(visit: &Visit) -> Result<Vec<Child>> {
    let class = visit.parameter("class");
    let children = calls::children(&visit.client, &class).await?;
    if children.is_empty() {
        return Err(Error::new(
            Exit::NotFound,
            format!("There is no class `{class}`."),
        ));
    }
    Ok(children)
}

/// Makes the first value of each row a link.
fn with_links(mut table: Table, paths: impl Iterator<Item = String>) -> Table {
    let firsts = table.rows.iter_mut().filter_map(|row| row.first_mut());
    for (first, path) in firsts.zip(paths) {
        first.path = Some(path);
    }
    table
}

pub async fn list(visit: Visit) -> Result<Page> {
    let classes = present::classes(&calls::children(&visit.client, "").await?);
    let paths = classes.iter().map(|class| path(&class.name, ""));
    let table = with_links(Table::from_views("Classes", &classes), paths);
    if !visit.has(Role::Admin) {
        let page = Page::new("Classes").summary("You assist in these classes.");
        return Ok(page
            .card(Card::untitled().with(table.without(&["Spent"])))
            .command(Command::new("class list")));
    }
    Ok(Page::new("Classes")
        .summary("Each student gets a project and a server, within limits that only you can change.")
        .list(
            table.paged(&visit, ""),
            Button::new("Create a class", roster::CREATE),
            "No classes yet",
            "Upload a roster, or paste addresses. You see the highest cost before anything is made.",
        )
        .command(Command::new("class list"))
        .every(REFRESH_SECONDS))
}

fn totals(visit: &Visit, class: &Class) -> Part {
    let end = match class.common_end_at_ms {
        0 => Value::from("Never"),
        ends_at_ms => Value::from(minute(ends_at_ms)),
    };
    let spent = Value::from(cost(class.spent_nanos, &class.currency));
    let mut tiles = vec![Tile::new(
        "Logged in",
        format!("{} of {}", class.joined, class.people),
    )];
    if visit.has(Role::Admin) {
        tiles.push(Tile::new("Spent", spent.detail("Without VAT")));
    }
    tiles.push(Tile::new("Ends", end.detail(class.other_ends_note())));
    Part::Tiles(tiles)
}

async fn show(visit: Visit) -> Result<Page> {
    let students = students(&visit).await?;
    let class = present::classes(&students).pop().unwrap_or_default();
    let name = &class.name;
    let coursework = calls::get_or_empty(&visit.client, name).await?;
    let mut page = heading(&visit, name);
    if visit.has(Role::Admin) {
        page = page
            .button(Button::new("Download CSV", path(name, "/table.csv")))
            .button(Button::new("Change the template", path(name, "/template")))
            .button(Button::new("Update the roster", path(name, "/roster")).primary());
    }
    page.cards.extend(exam::notice(&coursework));
    let mut people = students.iter().flat_map(|student| &student.people);
    if people.any(|person| !person.invitation_url.is_empty()) {
        let text = "These invitations were not mailed. Give each person only their own link, because \
                    it opens their project.";
        let download = Button::new("Download the links", path(name, "/links.csv"));
        page = page.card(
            Card::new("Invitations")
                .button(download)
                .note(Tone::Warning, text),
        );
    }
    let whole_class = Card {
        buttons: selection::buttons(&visit, name, &[("all", "1")]),
        ..Card::new("Whole class")
    };
    let ids = students.iter().map(|student| student.project_id.clone());
    let mut left_out = Vec::from_iter((class.other_ends == 0).then_some("Ends"));
    if !visit.has(Role::Admin) {
        left_out.extend(["Spent", "Limit"]);
    }
    let table = child::table("Students", &students)
        .without(&left_out)
        .selectable(ids, selection::buttons(&visit, name, &[]))
        .paged(&visit, "");
    let help = Part::text(
        "To change single students, check their rows, and use the buttons below the table.",
    );
    page = page.card(whole_class.with(totals(&visit, &class))).card(
        with_remarks(Card::new("Students"), &students)
            .with(help)
            .with(table),
    );
    page.cards.extend(removed(&visit, &coursework));
    Ok(page.command(Command::new("class show").argument(name)))
}

/// Returns the title and the tabs of a class's pages.
fn heading(visit: &Visit, class: &str) -> Page {
    let page = Page::new(class)
        .parent("Classes", LIST)
        .tab("Students", path(class, ""))
        .tab("Handouts", path(class, "/handouts"))
        .tab("Collected work", path(class, "/collections"))
        .tab("Exam", path(class, "/exam"))
        .tab("Hours", path(class, "/hours"))
        .every(REFRESH_SECONDS);
    match visit.has(Role::Admin) {
        true => page.tab("Assistants", path(class, "/assistants")),
        false => page,
    }
}

/// Returns the URL's class, and the frame for one of its tabs.
async fn tab(visit: &Visit) -> Result<(v1::Class, Page)> {
    let class = calls::get(&visit.client, &visit.parameter("class")).await?;
    let page =
        heading(visit, &class.name).command(Command::new("class status").argument(&class.name));
    Ok((class, page))
}

/// Adds a note for each problem that students have.
fn with_problems(card: Card, subject: &str, problems: &[v1::StudentProblem]) -> Card {
    let lines = nube_present::resource::identity::class::problems(problems).into_iter();
    lines.fold(card, |card, line| {
        card.note(Tone::Warning, format!("{subject}: {}", for_browser(&line)))
    })
}

/// Adds a note for each reset that is under way or has failed, and each lapsed invitation.
fn with_remarks(card: Card, students: &[Child]) -> Card {
    let remarks = students.iter().map(|child| v1::StudentProblem {
        student: present::title(child).to_owned(),
        problem: present::remark(child),
    });
    with_problems(
        card,
        "Note",
        &Vec::from_iter(remarks.filter(|remark| !remark.problem.is_empty())),
    )
}

/// Returns a field that limits an action to some students. Without a choice it is for all.
async fn students_field(visit: &Visit, label: &str) -> Result<Field> {
    let students = students(visit).await?;
    let choices = students
        .iter()
        .map(|child| Choice::new(&child.project_name, present::title(child)));
    let field = Field::new(Control::Checkboxes, "children", label).choices(choices);
    Ok(field
        .help("Check none for the whole class.")
        .argument()
        .advanced())
}

/// Returns the card of the students who have left the roster, and whose projects are still kept.
fn removed(visit: &Visit, class: &v1::Class) -> Option<Card> {
    let row = |child: &Child| {
        let delete = with_query(
            &path(&class.name, "/delete"),
            [("id", child.project_id.as_str())],
        );
        let deletion_ms = child.limits.as_ref().map_or(0, present::deletion_ms);
        vec![
            present::title(child).into(),
            Value::time(deletion_ms),
            Value::buttons([Button::new("Delete now", delete)]),
        ]
    };
    let table = Table::new("Removed", &["Who", "Kept until", "Actions"])
        .rows(class.removed.iter().map(row));
    let card = Card::new("Removed").with(Part::text(
        "Put them on the roster again to bring them back with their files.",
    ));
    (visit.has(Role::Admin) && !class.removed.is_empty()).then(|| card.with(table))
}

fn csv_file(name: &str, rows: Vec<Vec<String>>) -> Result<Download> {
    Ok(Download {
        name: format!("{name}.csv"),
        content_type: "text/csv; charset=utf-8",
        bytes: spreadsheet::csv(rows).map_err(Error::failed)?,
    })
}

async fn download_table(visit: Visit) -> Result<Download> {
    let rows = present::spreadsheet(&students(&visit).await?);
    csv_file(&visit.parameter("class"), rows)
}

async fn download_links(visit: Visit) -> Result<Download> {
    let rows = present::links(&students(&visit).await?);
    csv_file(&format!("{}-links", visit.parameter("class")), rows)
}
