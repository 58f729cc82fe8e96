//! A controller of 0.2.0 never performs a dry run, also as the leader behind a newer follower.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use nube_harness::workspace;
use nube_harness::{Finished, run};
use nube_release_tests::cluster::{Cluster, isolated};
use nube_release_tests::interface::protobuf;
use nube_release_tests::programs::Programs;
use serde_json::{Value, json};

use crate::VERSION_1;
use crate::upgrades::{make_leader, wait_for_version_above};

pub const UUID: &str = "6f1c1d0e-7a54-4b0e-9d2f-3c8a5e7b9a01";
const CREATE: &str = "nube.v1.ProjectService.CreateProject";
const TRANSFER: &str = "nube.v1.ClusterService.TransferLeadership";

/// Calls one controller as the operator, with the descriptors in the cluster's file `api`.
pub fn call(cluster: &Cluster, controller: u32, method: &str, request: &Value) -> Result<Finished> {
    let mut grpcurl = Command::new(workspace().join("target/api-tools/grpcurl"));
    let options = "-protoset api -cacert pki/ca.pem -cert pki/operator.pem -key pki/operator.key";
    grpcurl.current_dir(cluster.dir()).args(options.split(' '));
    let endpoint = format!("127.0.0.1:{}", 7100 + controller);
    run(grpcurl.args(["-d", &request.to_string(), &endpoint, method]))
        .context("needs `tests/api-tools`")
}

#[test]
#[ignore = "suite releases"]
fn a_controller_of_1214e685_performs_no_dry_run() -> Result<()> {
    let old = Programs::release(VERSION_1)?;
    let new = Programs::current()?;
    let released = protobuf::compile(&old.source.join("proto"))?;
    let current = protobuf::compile(&new.source.join("proto"))?;
    let test = |cluster: &mut Cluster| {
        cluster.ctl(&format!("up {}", cluster.sizes(3, 1)?))?;
        wait_for_version_above(cluster, 0)?;
        fs::write(cluster.dir().join("api"), current.encode_to_vec())?;
        cluster.programs = new;
        cluster.stop("controller-2")?;
        cluster.ctl("up")?;
        make_leader(cluster, 1)?;

        let methods = released
            .services()
            .flat_map(|service| Vec::from_iter(service.methods()));
        let mutations =
            methods.filter(|method| method.input().get_field_by_name("request_id").is_some());
        let mut refused = 0;
        // These change nothing: the first is a read, and the second only waits.
        for method in
            mutations.filter(|method| !["PreviewLaunch", "PromoteMember"].contains(&method.name()))
        {
            for id in ["dry-run".to_owned(), format!("dry-run:{UUID}")] {
                let name = method.full_name();
                let error = call(cluster, 1, name, &json!({ "request_id": id }))?.err;
                let is_refused = error.contains("InvalidArgument") && error.contains("request_id");
                ensure!(is_refused, "{name}: {error}");
            }
            refused += 1;
        }
        println!("{refused} methods refuse a dry run");
        assert!(refused > 50);

        let project = |id: &str| json!({ "request_id": id, "name": "tried" });
        for (controller, says) in [(1, "InvalidArgument"), (2, "would have succeeded")] {
            let transfer = json!({ "dry_run_member_id": 3 });
            for (method, request) in [(CREATE, project("dry-run")), (TRANSFER, transfer)] {
                let error = call(cluster, controller, method, &request)?.err;
                ensure!(error.contains(says), "{method} at {controller}: {error}");
            }
        }
        assert_eq!(cluster.json("cluster status")?["leader_id"], "1");
        assert!(!cluster.ctl("project list")?.contains("tried"));
        call(cluster, 2, CREATE, &project(UUID))?.ok()?;
        assert!(cluster.ctl("project list")?.contains("tried"));
        Ok(())
    };
    isolated(|| Cluster::new(old)?.check(test))
}
