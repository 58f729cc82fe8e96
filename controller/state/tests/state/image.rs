//! Images that several projects launch from, and versions of an image.

use crate::fixture;
use nube_state::command::{LaunchInstances, RegisterImage};
use nube_state::network::security_group::Protocol;
use nube_state::storage::image::{DeleteImageVersions, ExposedPort, find};
use nube_state::{Command, Outcome, Refusal};
use nube_types::limits::IMAGE_SHARES_MAX;
use nube_types::{ImageId, InstanceId, NodeId, ProjectId};

use crate::fixture::recorded::record;
use crate::fixture::{IMAGE, OTHER, PROJECT, TestCluster, image, launch, new_instance, offer};

const NODE: NodeId = NodeId(1);
const SPARE: ImageId = ImageId(8);

#[test]
fn offers_are_recorded() {
    let (project, image) = (PROJECT, SPARE);
    record(
        "image",
        &[
            Command::RegisterImage(fixture::image(SPARE, "spare")),
            offer(SPARE, Some("bee"), true),
            offer(SPARE, None, true),
            offer(SPARE, Some("bee"), false),
            Command::DeleteImageVersions(DeleteImageVersions { project, image }),
            Command::RegisterImage(RegisterImage {
                exposed_ports: vec![ExposedPort {
                    protocol: Protocol::Udp,
                    port: 53,
                }],
                ..fixture::image(ImageId(9), "served")
            }),
        ],
    );
}

/// A cluster with the project `bee` beside the default one, which has an image `debian`.
fn cluster() -> TestCluster {
    let mut cluster = TestCluster::with_nodes(&[NODE]);
    cluster.done(fixture::project(OTHER, "bee", None));
    cluster
}

fn version(project: ProjectId, id: u64, text: &str, version: &str) -> Command {
    Command::RegisterImage(RegisterImage {
        project,
        version: version.to_owned(),
        ..image(ImageId(id), text)
    })
}

fn launch_in(project: ProjectId, id: u64, image: ImageId, named: Option<&str>) -> Command {
    Command::LaunchInstances(LaunchInstances {
        project,
        image,
        ssh_keys: Vec::new(),
        image_named: named.map(str::to_owned),
        ..launch(vec![new_instance(
            InstanceId(id),
            &format!("vm-{id}"),
            NODE,
        )])
    })
}

fn refusal(outcome: Outcome) -> String {
    match outcome {
        Outcome::Refused(refusal) => refusal.to_string(),
        other => panic!("not refused: {other:?}"),
    }
}

/// The id of the image that a reference resolves to for a project.
fn means(cluster: &TestCluster, project: ProjectId, reference: &str) -> Option<u64> {
    find(&cluster.state, project, reference).map(|image| image.id.0)
}

#[test]
fn a_name_resolves_only_to_permitted_images() {
    let mut cluster = cluster();
    let everything = ["debian", "default/debian", "debian@13", &IMAGE.to_string()];
    let seen = |cluster: &TestCluster| everything.map(|text| means(cluster, OTHER, text).is_some());
    assert_eq!(seen(&cluster), [false; 4]);
    // A shared image has no plain name, which could shadow the one that the caller expects.
    cluster.done(offer(IMAGE, Some("bee"), true));
    assert_eq!(seen(&cluster), [false, true, false, true]);
    cluster.done(offer(IMAGE, None, true));
    assert_eq!(seen(&cluster), [true; 4]);
    // The project's own image wins over a public one, which keeps its full name.
    cluster.done(version(OTHER, 5, "debian", "mine"));
    assert_eq!(means(&cluster, OTHER, "debian"), Some(5));
    assert_eq!(means(&cluster, OTHER, "bee/debian"), Some(5));
    assert_eq!(means(&cluster, OTHER, "default/debian"), Some(1));
    assert_eq!(means(&cluster, PROJECT, "debian"), Some(1));
    cluster.done(offer(IMAGE, None, false));
    cluster.done(offer(IMAGE, Some("bee"), false));
    assert_eq!(means(&cluster, OTHER, "default/debian"), None);
    assert_eq!(means(&cluster, OTHER, &IMAGE.to_string()), None);
    for text in ["", "@", "/", "/debian", "default/", "debian@", "a/b/c@d@e"] {
        assert_eq!(means(&cluster, OTHER, text), None, "{text}");
    }
}

#[test]
fn a_plain_name_means_the_newest_version() {
    let mut cluster = cluster();
    // Registered at the same time, so only their order distinguishes them.
    cluster.done(version(PROJECT, 9, "debian", "14"));
    cluster.done(version(PROJECT, 2, "debian", "a/b@c"));
    let known = ["debian", "debian@13", "debian@14", "debian@a/b@c"];
    assert_eq!(
        known.map(|text| means(&cluster, PROJECT, text)),
        [Some(2), Some(1), Some(9), Some(2)]
    );
    for known_as in ["14", ""] {
        let twin = cluster.apply(None, version(PROJECT, 7, "debian", known_as));
        assert_eq!(refusal(twin), "image `debian` exists already");
    }
    // An offer covers one version: others keep using it until a newer one is offered.
    cluster.done(offer(ImageId(9), None, true));
    assert_eq!(means(&cluster, OTHER, "debian"), Some(9));
    assert_eq!(means(&cluster, OTHER, "debian@a/b@c"), None);
    cluster.done(Command::DeleteImage(PROJECT, ImageId(2)));
    assert_eq!(means(&cluster, PROJECT, "debian"), Some(9));
}

#[test]
fn a_launch_is_refused_when_the_image_name_is_stale() {
    let mut cluster = cluster();
    cluster.done(offer(IMAGE, None, true));
    cluster.done(launch_in(OTHER, 1, IMAGE, Some("debian")));
    cluster.done(version(OTHER, 5, "debian", "mine"));
    let outcome = cluster.apply(None, launch_in(OTHER, 2, IMAGE, Some("debian")));
    assert!(
        matches!(outcome, Outcome::Refused(Refusal::StaleName { .. })),
        "{outcome:?}"
    );
    cluster.done(launch_in(OTHER, 2, IMAGE, Some("default/debian")));
    cluster.done(launch_in(OTHER, 3, ImageId(5), Some("debian")));
}

#[test]
fn a_share_is_with_one_project_and_not_with_its_name() {
    let mut cluster = cluster();
    // The response does not reveal whether the project exists.
    let there = cluster.done(offer(IMAGE, Some("bee"), true));
    assert_eq!(there, cluster.done(offer(IMAGE, Some("cow"), true)));
    cluster.done(fixture::project(ProjectId(3), "cow", None));
    assert_eq!(means(&cluster, ProjectId(3), "default/debian"), None);
    cluster.done(offer(IMAGE, Some("cow"), true));
    assert_eq!(means(&cluster, ProjectId(3), "default/debian"), Some(1));
    cluster.done(Command::DeleteProject(OTHER));
    cluster.done(fixture::project(ProjectId(4), "bee", None));
    assert_eq!(means(&cluster, ProjectId(4), "default/debian"), None);
}

#[test]
fn what_cannot_be_offered_is_refused_with_a_reason() {
    let mut cluster = cluster();
    let mut refused = |command| refusal(cluster.apply(None, command));
    assert!(refused(offer(IMAGE, Some("default"), true)).contains("its own"));
    assert!(refused(offer(IMAGE, Some("bee"), false)).contains("not shared"));
    assert!(refused(offer(IMAGE, None, false)).contains("not public"));
    let foreign = Command::DeleteImageVersions(DeleteImageVersions {
        project: OTHER,
        image: IMAGE,
    });
    assert!(refused(foreign).contains("not found"));

    let mut disk = image(SPARE, "clone-1");
    disk.clones_of = Some(InstanceId(1));
    cluster.done(Command::RegisterImage(disk));
    let outcome = cluster.apply(None, offer(SPARE, None, true));
    assert!(refusal(outcome).contains("made for clones"));

    // Only one project may publish a name.
    cluster.done(version(OTHER, 5, "debian", "mine"));
    cluster.done(offer(IMAGE, None, true));
    let Command::OfferImage(mut theirs) = offer(ImageId(5), None, true) else {
        unreachable!("an offer");
    };
    theirs.project = OTHER;
    let outcome = cluster.apply(None, Command::OfferImage(theirs));
    assert!(refusal(outcome).contains("public already"));

    for number in 0..IMAGE_SHARES_MAX {
        cluster.done(offer(IMAGE, Some(&format!("p{number}")), true));
    }
    cluster.done(offer(IMAGE, Some("p0"), true));
    let outcome = cluster.apply(None, offer(IMAGE, Some("more"), true));
    assert!(refusal(outcome).contains("at most 32"));
}
