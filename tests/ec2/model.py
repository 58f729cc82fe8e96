"""Sends every parameter and filter of botocore's API model to every action that Nube has.

Each is refused as UnsupportedOperation, or reads back. With UPDATE_EXPECT=1, a run of all
cases rewrites the lists of omitted filters and fields.
"""

import os
import re
import subprocess
import unittest
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import model_compute
import model_network
from botocore.exceptions import ClientError
from model_rules import ALWAYS_SENT, SAMPLES, STATELESS, Baseline
from model_shapes import (
    any_value,
    choices,
    documented_filters,
    is_below,
    lacking,
    leaves,
    nested,
    values_at,
)
from model_world import INSTANCE, NEVER_SENT, RESOURCES, RUN, World, parse, reaches
from tenant import operator, until

# The cases run in a copy of their directory.
SOURCE = Path(os.environ["NUBE_TEST_REPOSITORY"])
BASELINES = model_compute.BASELINES | model_network.BASELINES
UNSUPPORTED = "UnsupportedOperation"
OMITTED_FILTERS: set[str] = set()
FINISHED: set[str] = set()

Request = dict[str, str]


def setUpModule() -> None:
    # AssignIpv6AddressOnCreation needs it.
    for number, host in enumerate(sorted(Path("/run/netns").glob("nube-*")), 1):
        add = f"ip -n {host.name} address add 2001:db8::{number}/64 dev eth0 nodad"
        subprocess.run(add.split(), check=True)
    operator("uplink", "add-ipv6", "2001:db8::/64", "--node", "node-1")
    unittest.addModuleCleanup(operator, "uplink", "remove-ipv6", "2001:db8::/64")


def actions() -> Iterator[str]:
    tables = ["actions.rs", "actions/scaling/table.rs"]
    text = "".join((SOURCE / "controller/ec2/src" / it).read_text() for it in tables)
    prefix = ""
    for service, name in re.findall(
        r'^    (?:"(\w+)":|([A-Z]\w+) \w+::)', text, re.MULTILINE
    ):
        if service:
            prefix = "" if service == "ec2" else f"{service}:"
        # It never succeeds, so it has no baseline.
        elif name != "DetachNetworkInterface":
            yield prefix + name


def with_form(request: Request, form: Request) -> Request:
    removed = [it[1:] for it in form if it[0] == "-"]
    kept = {
        k: v for k, v in request.items() if not any(is_below(k, it) for it in removed)
    }
    return kept | {path: it for path, it in form.items() if path[0] != "-"}


def closeness(path: str, form: Request) -> int:
    shared = (os.path.commonprefix([f"{path}.", f"{it}."]) for it in form)
    return max((it.count(".") for it in shared), default=0)


def location(path: str, baseline: Baseline) -> str:
    moved = parse(f"= TagSpecifications.Tags=Tags {baseline.moved}")
    prefix = max((it for it in moved if not it or is_below(path, it)), key=len)
    return f"{moved[prefix]}.{path.removeprefix(prefix).strip('.')}".strip(".")


class Action(unittest.TestCase):
    def check(self, action: str) -> None:
        self.assertIn(action, list(BASELINES), "the action has no baseline")
        self.action, self.baseline, self.world = action, BASELINES[action], World()
        self.addCleanup(self.world.close)
        self.shape = self.world.operation(action)[0].input_shape
        self.base = parse(self.baseline.request)
        self.perform(self.base)
        # What exists now is what a selection must leave out.
        self.world.forget()
        filters = (
            set() if ":" in action else {"Filter", "Filters"} & set(self.shape.members)
        )
        for name in filters:
            self.check_filters(name)
        for path, leaf in leaves(self.shape):
            if path.partition(".")[0] not in filters:
                for request in self.requests(path, leaf):
                    with self.subTest(f"{path}={request[path]}"):
                        self.probe(path, leaf, request)
        FINISHED.add(action)
        self.assertFalse(self.world.lacks_required, "the model requires these members")

    def matches(self, path: str, key: str) -> bool:
        return f".{self.action.rpartition(':')[2]}.{path}".endswith(f".{key}")

    def samples(self, path: str, leaf: Any) -> list[str]:
        keys = [it for it in SAMPLES if self.matches(path, it)]
        return SAMPLES[max(keys, key=len)].split() if keys else choices(leaf)

    def requests(self, path: str, leaf: Any) -> Iterator[Request]:
        forms = [parse(it) for it in self.baseline.forms]
        if kind := self.baseline.tags:
            tag = {"ResourceType": kind, "Tags.Key": "team", "Tags.Value": "@tag_name"}
            forms.append({f"TagSpecifications.{k}": v for k, v in tag.items()})
        best = max(closeness(path, it) for it in [self.base, *forms])
        forms = [it for it in forms if closeness(path, it) == best]
        if closeness(path, self.base) == best:
            yield from self.variants(path, leaf, self.base)
            yield from (with_form(self.base, it) for it in forms if path in it)
        else:
            for form in forms:
                yield from self.variants(path, leaf, with_form(self.base, form))

    def variants(self, path: str, leaf: Any, request: Request) -> Iterator[Request]:
        required = {
            other: [*self.samples(other, it), any_value(it)][0]
            for other, it in lacking(self.shape, [*request, path])
        }
        values = ([request[path]] if path in request else []) + self.samples(path, leaf)
        if path == "NextToken":
            values = [self.next_token()]
        for value in dict.fromkeys(values or [any_value(leaf)]):
            yield request | required | {path: value}

    def next_token(self) -> str:
        """Empty if one page has everything."""
        size = {"MaxRecords": "1"} if ":" in self.action else {"MaxResults": "5"}
        return str(self.world.send(self.action, self.base | size).get("NextToken", ""))

    def perform(self, request: Request) -> Any:
        """Returns the description in which the request must read back."""
        world, baseline = self.world, self.baseline
        sent = nested(self.shape, world.prepare(request))
        before = world.describe(baseline.view) if baseline.removes else None
        answer = world.send(self.action, request)
        if not baseline.view:
            return answer
        if baseline.creates:
            world.known[baseline.view] = world.search(
                RESOURCES[baseline.view][1], answer
            )

        def describe() -> dict[str, Any]:
            found = world.describe(baseline.view)
            return found and found | {"Request": sent, "Answer": answer}

        if baseline.then:
            until(lambda: world.search(baseline.then, describe()), baseline.then)
        return describe() if before is None else before

    def probe(self, path: str, leaf: Any, request: Request) -> None:
        is_dry, is_refused = request.get("DryRun") == "true", False
        try:
            description = self.perform(request)
            self.assertFalse(is_dry, "a dry run succeeded")
            if not any(
                self.matches(path, it) for it in " ".join(STATELESS.values()).split()
            ):
                self.reads_back(path, leaf, request, description)
        except ClientError as error:
            is_refused = True
            expected = "DryRunOperation" if is_dry else UNSUPPORTED
            if error.response["Error"]["Code"] != expected:
                raise AssertionError(f"{error}\nrequest: {request}") from None
        finally:
            if self.baseline.view and not (is_refused or self.baseline.repeats):
                self.world.forget()

    def reads_back(
        self, path: str, leaf: Any, request: Request, description: Any
    ) -> None:
        world, value = self.world, self.world.fill(request[path])
        context = f"\nrequest: {request}\ndescription: {description}"
        if query := self.baseline.shows.get(path):
            world.known |= {
                "value": value,
                "capitalized": value[:1].upper() + value[1:],
            }
            self.assertTrue(world.search(query, description), query + context)
            return
        place = location(path, self.baseline)
        if self.baseline.tags and path == "TagSpecifications.ResourceType":
            description = world.ask(
                "DescribeTags Filters.Name=value Filters.Values=@tag_name"
            )
            place = "Tags.ResourceType"
        # Requests wrap attributes in `Value`, and most descriptions do not.
        found = values_at(description, place) or values_at(
            description, place.removesuffix(".Value")
        )
        texts, expected = {str(it) for it in found}, str(nested(leaf, {"": value}))
        if self.baseline.view:
            self.assertIn(expected, texts, f"at {place}{context}")
        else:
            self.assertEqual(texts, {expected}, f"at {place}{context}")

    def check_filters(self, member: str) -> None:
        names = documented_filters(self.shape.members[member])
        self.assertTrue(names, "the model's documentation has a new format")
        for name in names:
            own = {
                f"{member}.Name": "tag:team" if name == "tag" else name,
                f"{member}.Values": "matches-nothing",
            }
            with self.subTest(filter=name):
                try:
                    answer = self.world.send(self.action, self.base | own)
                except ClientError as error:
                    OMITTED_FILTERS.add(f"{self.action} {name}")
                    hint = "update omitted-filters.txt, and build again"
                    self.assertEqual(error.response["Error"]["Code"], UNSUPPORTED, hint)
                else:
                    self.assertFalse(any(answer.values()), answer)


for each in actions():
    setattr(
        Action, f"test_{each.replace(':', '_')}", lambda self, it=each: self.check(it)
    )


class PublicIpv6(unittest.TestCase):
    def setUp(self) -> None:
        self.world = World()
        self.world.ask(
            "ModifySubnetAttribute SubnetId=@subnet AssignIpv6AddressOnCreation.Value=true"
        )

    def addresses(self, instance: str) -> tuple[str | None, list[str]]:
        """The primary one, and those of the interface."""
        found = self.world.ask(f"DescribeInstances InstanceIds={instance}", INSTANCE)
        listed = values_at(found, "NetworkInterfaces.Ipv6Addresses.Ipv6Address")
        return found.get("Ipv6Address"), listed

    def launch(self, option: str = "") -> tuple[str | None, list[str]]:
        request = f"RunInstances {RUN} SubnetId=@subnet {option}"
        instance = self.world.ask(request, "Instances[0].InstanceId")
        # A prefix in use cannot be removed.
        self.addCleanup(self.terminate, instance)
        return self.addresses(instance)

    def terminate(self, instance: str) -> None:
        self.world.ask(f"TerminateInstances InstanceIds={instance}")
        until(lambda: self.world.ask(*reaches("terminated", instance)), "termination")

    def test_an_instance_shows_what_its_launch_asked_for(self) -> None:
        primary, listed = self.launch()
        self.assertRegex(str(primary), "^2001:db8:")
        self.assertEqual(listed, [primary])
        primary, listed = self.launch("EnablePrimaryIpv6=false")
        self.assertEqual((primary, len(listed)), (None, 1))
        self.assertEqual(self.launch("Ipv6AddressCount=0"), (None, []))

    def test_a_member_follows_its_template(self) -> None:
        self.world.ask(
            """CreateLaunchTemplateVersion LaunchTemplateId=@template SourceVersion=1
            LaunchTemplateData.NetworkInterfaces.Ipv6AddressCount=0"""
        )
        self.world.known["fleet"] = "web"
        self.world.ask(
            """autoscaling:CreateAutoScalingGroup AutoScalingGroupName=@fleet
            MinSize=0 MaxSize=1 VPCZoneIdentifier=@subnet
            LaunchTemplate.LaunchTemplateId=@template LaunchTemplate.Version=2"""
        )
        self.assertEqual(self.addresses("@member"), (None, []))


class Summary(unittest.TestCase):
    """Runs after `Action`, because unittest sorts classes by name."""

    maxDiff = None

    def compare(self, file: str, lines: set[str]) -> None:
        if FINISHED != set(actions()):
            self.skipTest("needs the cases of all actions")
        text = "".join(f"{it}\n" for it in sorted(lines))
        path = SOURCE / file
        # Rewriting an equal file would make cargo build again.
        if os.environ.get("UPDATE_EXPECT") == "1" and path.read_text() != text:
            path.write_text(text)
        self.assertEqual(path.read_text(), text, f"UPDATE_EXPECT=1 rewrites {file}")

    def test_the_baselines_are_those_of_the_actions(self) -> None:
        self.assertCountEqual(BASELINES, actions())

    def test_what_ec2_always_sends(self) -> None:
        for name, members in ALWAYS_SENT.items():
            with self.subTest(name):
                self.assertFalse(NEVER_SENT.get(name, set()) & set(members.split()))

    def test_omitted_filters(self) -> None:
        self.compare("controller/ec2/src/omitted-filters.txt", OMITTED_FILTERS)

    def test_omitted_fields(self) -> None:
        # Most lists here fit one page.
        omitted = {name: sorted(it - {"NextToken"}) for name, it in NEVER_SENT.items()}
        lines = {f"{name}: {' '.join(it)}" for name, it in omitted.items() if it}
        self.compare("tests/ec2/omitted-fields.txt", lines)
