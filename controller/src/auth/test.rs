//! Tests of method rules and authorization decisions.

use nube_state::command::{CreateAccessKey, CreatePrincipal, CreateProject, InitCluster, SetRole};
use nube_state::network::published_name::PublishedName;
use nube_state::{AddressTarget, Command, Envelope, Outcome, apply};
use nube_types::{InstanceId, NetworkId, PublishedNameId, TimestampMs};

use super::secret::Secret;
use super::*;

const DEFAULT: ProjectId = ProjectId(1);
const OTHER: ProjectId = ProjectId(2);

/// A state with two projects, and a principal and key for each role.
fn context() -> State {
    let mut state = State::default();
    let name = |text: &str| Name::new(text).expect("a name");
    let mut commands = vec![
        Command::InitCluster(InitCluster {
            cluster_id: [1; 16],
            project: DEFAULT,
            network: NetworkId(1),
            network_prices: false,
            defaults_of_0_4: false,
            defaults_of_0_5: false,
        }),
        Command::CreateProject(CreateProject {
            id: OTHER,
            name: name("other"),
            network: NetworkId(2),
            quota: None,
        }),
    ];
    let people = [
        (1, None, AccessRole::Admin),
        (2, None, AccessRole::Operator),
        (3, Some(OTHER), AccessRole::Admin),
        (4, Some(OTHER), AccessRole::Member),
        (5, Some(OTHER), AccessRole::Viewer),
    ];
    for (number, project, role) in people {
        let principal = PrincipalId(number);
        commands.push(Command::CreatePrincipal(CreatePrincipal {
            id: principal,
            name: name(&format!("u{number}")),
            kind: PrincipalKind::User,
        }));
        commands.push(Command::SetRole(SetRole {
            principal,
            project,
            role: Some(role),
        }));
        commands.push(Command::CreateAccessKey(CreateAccessKey {
            id: AccessKeyId(number),
            principal,
            project,
            role,
            secret_hash: hash(&format!("secret-{number}")),
            ttl_ms: Some(60_000),
            made_with: None,
        }));
    }
    for (index, command) in (1..).zip(commands) {
        let envelope = Envelope {
            request: None,
            at: TimestampMs(1_000),
            actor: String::new(),
            source: None,
            command,
        };
        let outcome = apply(&mut state, index, &envelope);
        assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    }
    state
}

fn key(number: u64) -> Credentials {
    let id = AccessKeyId(number);
    Credentials::from_header(&format!("Bearer nube1.{id}.secret-{number}"))
}

fn certificate(role: Role) -> Credentials {
    let name = "x".to_owned();
    Credentials::Certificate(Identity {
        role,
        name,
        installation: 0,
        expires_s: u64::MAX,
        begins_s: 0,
        signer: None,
    })
}

fn ask(rule: Rule, credentials: &Credentials, wanted: Option<&str>) -> Result<Caller, Denied> {
    check(&context(), rule, credentials, wanted, None)
}

#[test]
fn a_method_has_the_rule_of_the_api_and_an_unknown_one_has_none() {
    let of = |path| Rule::for_path(path).map(|(_, rule)| rule);
    let viewer = Rule::Project(AccessRole::Viewer);
    assert_eq!(of("/nube.v1.ImageService/GetImage"), Some(viewer));
    assert_eq!(of("/grpc.health.v1.Health/Check"), Some(Rule::Anyone));
    assert_eq!(of("/nube.v1.ImageService/getImage"), None);
}

#[test]
fn each_role_may_do_exactly_what_its_row_allows() {
    use AccessRole::{Admin, Member, Operator, Viewer};
    let rules = [
        Rule::SignedIn,
        Rule::Project(Viewer),
        Rule::Project(Member),
        Rule::Project(Admin),
        Rule::Cluster(Operator),
        Rule::Cluster(Admin),
    ];
    let table = [
        (certificate(Role::Operator), "yyyyyy"),
        (key(1), "yyyyyy"),
        (key(2), "yynnyn"),
        (key(3), "yyyynn"),
        (key(4), "yyynnn"),
        (key(5), "yynnnn"),
        (certificate(Role::Agent), "nnnnnn"),
        (certificate(Role::Controller), "nnnnnn"),
        (Credentials::None, "nnnnnn"),
        (Credentials::Malformed, "nnnnnn"),
    ];
    for (credentials, row) in table {
        for (rule, wanted) in rules.iter().zip(row.chars()) {
            let allowed = ask(*rule, &credentials, None).is_ok();
            assert_eq!(allowed, wanted == 'y', "{credentials:?} {rule:?}");
        }
    }
}

#[test]
fn bad_keys_look_alike() {
    let id = AccessKeyId(3);
    for header in [
        String::new(),
        "Basic YTpi".to_owned(),
        format!("Bearer nube1.{id}"),
        format!("Bearer nube1.{id}.secret-4"),
        format!("Bearer nube1.{}.secret-3", AccessKeyId(99)),
        format!("Bearer nube2.{id}.secret-3"),
    ] {
        let denied = ask(Rule::SignedIn, &Credentials::from_header(&header), None);
        assert_eq!(denied, Err(Denied::Unauthenticated(BAD_KEY)), "{header}");
    }
    let mut late = context();
    late.time = TimestampMs(61_000);
    let denied = check(&late, Rule::SignedIn, &key(3), None, None);
    assert_eq!(denied, Err(Denied::Unauthenticated(BAD_KEY)));
}

#[test]
fn projects_of_others_are_as_absent_as_those_that_never_were() {
    let tenant = key(4);
    let own = ask(Rule::SignedIn, &tenant, Some("other")).expect("its own");
    assert_eq!(own.project, OTHER);
    let foreign = ask(Rule::SignedIn, &tenant, Some("default"));
    let never = ask(Rule::SignedIn, &tenant, Some("nowhere"));
    let text = |denied: Result<Caller, Denied>| {
        let status = denied.expect_err("not for it").status();
        (
            status.code(),
            status.message().replace("nowhere", "default"),
        )
    };
    assert_eq!(text(foreign), text(never));
    let operator = ask(Rule::Project(AccessRole::Viewer), &key(2), Some("other"));
    assert_eq!(operator.expect("reads all").project, OTHER);
}

#[test]
fn revoking_a_role_ends_open_streams() {
    let mut state = context();
    let caller = check(&state, Rule::SignedIn, &key(4), None, None).expect("a member");
    assert!(caller.is_still_valid(&state));
    let take = |role| {
        Command::SetRole(SetRole {
            principal: PrincipalId(4),
            project: Some(OTHER),
            role,
        })
    };
    let envelope = |command| Envelope {
        request: None,
        at: TimestampMs(1_000),
        actor: String::new(),
        source: None,
        command,
    };
    apply(&mut state, 90, &envelope(take(Some(AccessRole::Viewer))));
    assert!(!caller.is_still_valid(&state));
    apply(&mut state, 91, &envelope(take(None)));
    assert!(!caller.is_still_valid(&state));
}

const CLUSTER: &str = "one";

/// Logs in with the member's key. Returns the session and its header.
fn log_in(state: &State, secret: &Secret) -> (Session, String) {
    let key = state.access_keys.get(&AccessKeyId(4)).expect("created");
    let opened = Session {
        expires_at: TimestampMs(30_000),
        ..Session::new(state, key, rand::random())
    };
    let token = session::token(secret, CLUSTER, key, opened);
    let is_safe = |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
    assert!(token.chars().all(is_safe), "{token}");
    (opened, format!("Bearer {token}"))
}

#[test]
fn a_session_token_opens_only_unchanged_and_in_its_own_cluster() {
    let secret = Secret::new([1; 32]);
    let (_, header) = log_in(&context(), &secret);
    let read = |header: &str| session::from_header(&secret, CLUSTER, header);
    assert!(read(&header).is_some());
    assert_eq!(session::from_header(&secret, "restored", &header), None);
    let other = Secret::new([2; 32]);
    assert_eq!(session::from_header(&other, CLUSTER, &header), None);
    for at in 0..header.len() {
        let (before, rest) = header.split_at(at);
        let letter = if rest.starts_with('A') { 'Q' } else { 'A' };
        assert_eq!(read(&format!("{before}{letter}{}", &rest[1..])), None);
        assert_eq!(read(before), None);
    }
}

#[test]
fn a_role_that_returns_begins_another_visit() {
    let mut state = context();
    let visitor = visit::Visitor::Key(AccessKeyId(4), None);
    let before = visitor.text(&state);
    state
        .principals
        .update(&PrincipalId(4), |principal| principal.revision += 2);
    assert_ne!(visitor.text(&state), before);
}

#[test]
fn a_logout_ends_only_the_visits_of_its_session() {
    let (mut state, secret) = (context(), Secret::new([1; 32]));
    let name = PublishedName {
        id: PublishedNameId(1),
        project: OTHER,
        name: "web.example.com".to_owned(),
        network: NetworkId(2),
        target: AddressTarget::Instance(InstanceId(1)),
        port: 80,
        created_at: state.time,
        revision: 0,
        options: None,
    };
    let (opened, header) = log_in(&state, &secret);
    let (_, other_header) = log_in(&state, &secret);
    let in_session =
        |header: &str| session::from_header(&secret, CLUSTER, header).expect("its own");
    let visits = [in_session(&header), in_session(&other_header), key(4)].map(|credentials| {
        let caller = check(&state, Rule::SignedIn, &credentials, None, None).expect("a member");
        let visitor = visit::Visitor::from_caller(&caller).expect("a visitor");
        let ticket = visit::ticket(&secret, &state, &name, visitor);
        ticket.split('.').next().expect("a visit").to_owned()
    });
    let validity = |state: &State| {
        visits
            .each_ref()
            .map(|text| visit::is_still_valid(state, text))
    };
    state.published_names.put(name);
    assert_eq!(validity(&state), [true, true, true]);

    let logout = Envelope {
        request: None,
        at: TimestampMs(1_000),
        actor: String::new(),
        source: None,
        command: Command::EndSession(AccessKeyId(4), opened),
    };
    apply(&mut state, 90, &logout);
    assert_eq!(validity(&state), [false, true, true]);
}

#[test]
fn a_session_acts_as_its_key_until_either_ends_and_then_its_streams_close() {
    let (state, secret, id) = (context(), Secret::new([1; 32]), AccessKeyId(4));
    let (opened, header) = log_in(&state, &secret);
    let credentials = session::from_header(&secret, CLUSTER, &header).expect("its own");
    let rule = Rule::Project(AccessRole::Member);
    let look = |state: &State| check(state, rule, &credentials, None, None);
    let caller = look(&state).expect("a member");
    let mut expected = ask(rule, &key(4), None).expect("a member");
    expected.session = Some(opened);
    assert_eq!(caller, expected);

    let after = |command| {
        let mut state = state.clone();
        let envelope = Envelope {
            request: None,
            at: TimestampMs(1_000),
            actor: String::new(),
            source: None,
            command,
        };
        apply(&mut state, 90, &envelope);
        state
    };
    let unrelated = after(Command::EndSession(id, log_in(&state, &secret).0));
    assert!(look(&unrelated).is_ok() && caller.is_still_valid(&unrelated));
    let logged_out = after(Command::EndSession(id, opened));
    assert!(check(&logged_out, rule, &key(4), None, None).is_ok());
    let demoted = after(Command::SetRole(SetRole {
        principal: PrincipalId(4),
        project: Some(OTHER),
        role: Some(AccessRole::Viewer),
    }));
    let (mut expired, mut suspended) = (state.clone(), state.clone());
    expired.time = opened.expires_at;
    suspended.cluster.as_mut().expect("initialised").restored_at = Some(state.index);
    let deleted = after(Command::DeleteAccessKey(id));
    for (ended, cause) in [
        (logged_out, SESSION_ENDED),
        (demoted, "this needs role"),
        (expired, SESSION_ENDED),
        (suspended, ASLEEP),
        (deleted, BAD_KEY),
    ] {
        let denied = look(&ended).expect_err(cause).status();
        assert!(denied.message().contains(cause), "{denied}");
        assert!(!caller.is_still_valid(&ended), "{cause}");
    }
    let mut replaced = state;
    let other_secret = |key: &mut nube_state::AccessKey| key.secret_hash = hash("another");
    replaced.access_keys.update(&id, other_secret);
    assert_eq!(look(&replaced), Err(Denied::Unauthenticated(BAD_KEY)));
}
