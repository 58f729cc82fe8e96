"""The baselines of instances, templates, images, keys, disks, SSM and Auto Scaling."""

from model_rules import Baseline, attribute, creation, deletion, listing
from model_world import BALANCED, CONFIGURATION, FLEET, FLEET_TAG, POLICY, RUN

ONE, SEVERAL = "InstanceId=@instance", "InstanceIds=@instance"
DISK, PORT = "BlockDeviceMappings", "NetworkInterfaces"
LAUNCH_FORMS = [
    f"{DISK}.DeviceName=/dev/sdf {DISK}.Ebs.VolumeSize=3",
    f"{DISK}.DeviceName=/dev/sda1 {DISK}.Ebs.VolumeSize=3",
    f"{DISK}.DeviceName=/dev/sdf {DISK}.NoDevice=",
    f"{DISK}.DeviceName=/dev/sdf {DISK}.VirtualName=ephemeral0",
    f"{PORT}.DeviceIndex=0",
    f"{PORT}.DeviceIndex=0 {PORT}.SubnetId=@subnet {PORT}.PrivateIpAddress=10.9.1.10 @online",
    f"{PORT}.DeviceIndex=0 {PORT}.Groups=@group",
    "-Placement Placement.AvailabilityZoneId=@zone",
    "Placement.AvailabilityZone=@zone",
    "KeyName=@key_name @key",
    "SecurityGroups=@group_name @group",
    *(
        f"TagSpecifications.ResourceType={it} TagSpecifications.Tags.Key=team TagSpecifications.Tags.Value=blue"
        for it in ("instance", "volume", "network-interface")
    ),
]
DATA_FORMS = [
    " ".join(it if it[0] in "@-" else f"LaunchTemplateData.{it}" for it in form.split())
    for form in [*LAUNCH_FORMS, "ImageId=@image"]
]
TEMPLATE = "LaunchTemplateId=@template"
BY_NAME = "-LaunchTemplateId LaunchTemplateName=@template_name @template"
FROM_TEMPLATE = [
    f"LaunchTemplate.{TEMPLATE} LaunchTemplate.Version=@version",
    "-LaunchTemplate LaunchTemplate.LaunchTemplateName=@other_template_name @other_template",
]
FLEET_FORMS = [
    *FROM_TEMPLATE,
    "-AvailabilityZones VPCZoneIdentifier=@subnet",
    "-AvailabilityZones AvailabilityZoneIds=@zone",
    "-LaunchTemplate LaunchConfigurationName=@configuration",
    f"-LaunchTemplate MixedInstancesPolicy.LaunchTemplate.LaunchTemplateSpecification.{TEMPLATE}",
]
HAS_USER_DATA = "UserData == 'SXlFdlltbHVMM05v'"
LACKS_DEVICE = f"!({DISK}[?DeviceName == '/dev/sdf'])"
# What `Attribute` and `Value` can set, each with a value that is not the default.
ATTRIBUTES = {
    "instanceType": "t3.small",
    "disableApiTermination": "true",
    "disableApiStop": "true",
    "instanceInitiatedShutdownBehavior": "terminate",
    "userData": "IyEvYmluL3No",
    "ebsOptimized": "true",
    "sourceDestCheck": "false",
    "kernel": "aki-0123456789abcdef",
    "ramdisk": "ari-0123456789abcdef",
    "sriovNetSupport": "simple",
    "enaSupport": "true",
}
IS_SET = " || ".join(
    f"(Request.Attribute == '{name}' && to_string({name[0].upper()}{name[1:]}) == '{value}')"
    for name, value in ATTRIBUTES.items()
)


def power(request: str, then: str) -> Baseline:
    return Baseline(request, "launched", moved="InstanceIds=InstanceId", then=then)


BASELINES = {
    "RunInstances": Baseline(
        RUN,
        "launched",
        [*LAUNCH_FORMS, *FROM_TEMPLATE, "SubnetId=@subnet PrivateIpAddress=10.9.1.10"],
        f"""MinCount=Count MaxCount=Count SecurityGroupIds=SecurityGroups.GroupId
        SecurityGroups=SecurityGroups.GroupName TagSpecifications=AllTags
        TagSpecifications.Tags=AllTags LaunchTemplate.LaunchTemplateId=Tags.Value
        LaunchTemplate.Version=Tags.Value {PORT}.Groups={PORT}.Groups.GroupId
        {PORT}.DeviceIndex={PORT}.Attachment.DeviceIndex
        {PORT}.NetworkCardIndex={PORT}.Attachment.NetworkCardIndex
        {PORT}.DeleteOnTermination={PORT}.Attachment.DeleteOnTermination
        {DISK}.Ebs=Mapped {DISK}.Ebs.VolumeSize=Mapped.Size
        {DISK}.Ebs.DeleteOnTermination=Mapped.Attachments.DeleteOnTermination""",
        {
            "UserData": HAS_USER_DATA,
            "Monitoring.Enabled": "(Monitoring.State == 'enabled') == `@value`",
            "Ipv6AddressCount": f"length({PORT}[0].Ipv6Addresses) == `@value`",
            f"{PORT}.Ipv6AddressCount": f"length({PORT}[0].Ipv6Addresses) == `@value`",
            f"{PORT}.AssociatePublicIpAddress": "(PublicIpAddress != null) == `@value`",
            "EnablePrimaryIpv6": "(Ipv6Address != null) == `@value`",
            f"{DISK}.NoDevice": LACKS_DEVICE,
            f"{DISK}.DeviceName": f"contains({DISK}[].DeviceName, '@value') == (Request.{DISK}[0].NoDevice == null)",
            "LaunchTemplate.LaunchTemplateName": "Tags[?Value == '@other_template']",
        },
        creates=True,
    ),
    "DescribeInstances": listing(
        "Reservations.Instances", SEVERAL, needs="@association @attached @windows"
    ),
    "MonitorInstances": power(SEVERAL, "Monitoring.State == 'enabled'"),
    "UnmonitorInstances": power(
        f"{SEVERAL} @monitored", "Monitoring.State == 'disabled'"
    ),
    "ModifyInstanceMetadataOptions": Baseline(
        ONE, "launched", moved="=MetadataOptions InstanceId=InstanceId", repeats=True
    ),
    "DescribeInstanceCreditSpecifications": listing(
        "InstanceCreditSpecifications", SEVERAL
    ),
    "ModifyInstanceCreditSpecification": Baseline(
        f"InstanceCreditSpecifications.{ONE} InstanceCreditSpecifications.CpuCredits=standard",
        "launched",
        moved="InstanceCreditSpecifications=CreditSpecification",
        repeats=True,
    ),
    "ModifyInstanceCapacityReservationAttributes": Baseline(
        f"{ONE} CapacityReservationSpecification.CapacityReservationPreference=none",
        "launched",
        repeats=True,
    ),
    "CreateLaunchTemplate": creation(
        "LaunchTemplateName=@new_name LaunchTemplateData.InstanceType=t3.micro",
        "template",
        "launch-template",
        *DATA_FORMS,
    ),
    "CreateLaunchTemplateVersion": Baseline(
        f"{TEMPLATE} LaunchTemplateData.InstanceType=t3.small",
        "template",
        [*DATA_FORMS, BY_NAME, "SourceVersion=1"],
        shows={"SourceVersion": "LaunchTemplateData.ImageId == '@image'"},
        repeats=True,
    ),
    "ModifyLaunchTemplate": Baseline(
        f"{TEMPLATE} DefaultVersion=@version",
        "template",
        [BY_NAME],
        "DefaultVersion=DefaultVersionNumber",
    ),
    "DescribeLaunchTemplates": listing(
        "LaunchTemplates",
        "LaunchTemplateIds=@template",
        "LaunchTemplateNames=@template_name",
    ),
    "DescribeLaunchTemplateVersions": Baseline(
        f"{TEMPLATE} @version",
        forms=[
            BY_NAME,
            "Versions=2",
            "-LaunchTemplateId Versions=$Latest",
            "MinVersion=2",
            "MaxVersion=1",
        ],
        moved="""=LaunchTemplateVersions MinVersion=LaunchTemplateVersions.VersionNumber
        MaxVersion=LaunchTemplateVersions.VersionNumber""",
        shows={"Versions": "min(LaunchTemplateVersions[].VersionNumber) == `2`"},
    ),
    "DeleteLaunchTemplateVersions": Baseline(
        f"{TEMPLATE} Versions=@version",
        "template",
        [BY_NAME],
        "Versions=VersionNumber",
        then="VersionNumber == `1`",
        removes=True,
    ),
    "DeleteLaunchTemplate": deletion(TEMPLATE, "template", BY_NAME),
    "DescribeInstanceStatus": Baseline(
        "@instance",
        forms=[SEVERAL, "IncludeAllInstances=true @stopped"],
        moved="InstanceIds=InstanceStatuses.InstanceId",
        shows={
            "IncludeAllInstances": "contains(InstanceStatuses[].InstanceId, '@stopped') == `@value`"
        },
    ),
    "StartInstances": power("InstanceIds=@stopped", "State.Name == 'running'"),
    "StopInstances": power(SEVERAL, "State.Name == 'stopped'"),
    "RebootInstances": power(SEVERAL, "State.Name == 'running'"),
    "TerminateInstances": power(f"{SEVERAL} @root @port", "State.Name == 'terminated'"),
    "GetConsoleOutput": Baseline(ONE),
    "GetConsoleScreenshot": Baseline("InstanceId=@real"),
    "GetPasswordData": Baseline(ONE),
    "DescribeInstanceAttribute": attribute(
        f"{ONE} Attribute=instanceType",
        kernel="KernelId",
        ramdisk="RamdiskId",
        blockDeviceMapping=DISK,
        groupSet="Groups",
    ),
    "ModifyInstanceAttribute": Baseline(
        "InstanceId=@stopped",
        "launched",
        [
            *(f"Attribute={name} Value={it}" for name, it in ATTRIBUTES.items()),
            f"{DISK}.DeviceName=/dev/sdf {DISK}.Ebs.VolumeId=@volume @attach",
            f"{DISK}.DeviceName=/dev/sdf {DISK}.NoDevice= @attach",
        ],
        f"Groups=SecurityGroups.GroupId {DISK}.Ebs=Mapped.Attachments",
        {
            "Attribute": IS_SET,
            "Value": IS_SET,
            "UserData.Value": HAS_USER_DATA,
            f"{DISK}.NoDevice": LACKS_DEVICE,
        },
    ),
    "DescribeInstanceTypes": listing("InstanceTypes", "InstanceTypes=t3.micro"),
    "DescribeInstanceTypeOfferings": Baseline(moved="=InstanceTypeOfferings"),
    "DescribeRegions": listing("Regions", "RegionNames=us-east-1"),
    "DescribeAvailabilityZones": listing(
        "AvailabilityZones", "ZoneNames=@zone", "ZoneIds=@zone"
    ),
    "DescribeAccountAttributes": listing(
        "AccountAttributes", "AttributeNames=default-vpc"
    ),
    "DescribeImages": Baseline(
        "@own_image",
        forms=["ImageIds=@image", "Owners=@account", "ExecutableUsers=all"],
        moved="ImageIds=Images.ImageId Owners=Images.OwnerId",
        shows={"ExecutableUsers": "Images && !(Images[?!Public])"},
    ),
    "CreateImage": creation(
        "InstanceId=@real_stopped Name=@new_name",
        "copy",
        "image",
        *LAUNCH_FORMS[1:4],
        moved="InstanceId=SourceInstanceId",
    ),
    "DeregisterImage": deletion("ImageId=@own_image", "own_image"),
    "DescribeImageAttribute": attribute(
        "ImageId=@image Attribute=description", launchPermission="LaunchPermissions"
    ),
    "ModifyImageAttribute": Baseline(
        "ImageId=@own_image Description.Value=New",
        "own_image",
        [
            "-Description Attribute=description Value=Other",
            "-Description LaunchPermission.Add.Group=all",
        ],
        "Value=Description",
        {"Attribute": "Description == 'Other'"},
    ),
    "CreateKeyPair": Baseline(
        "KeyName=@new_name KeyType=ed25519",
        "key",
        shows={
            "KeyFormat": "starts_with(Answer.KeyMaterial, '-----BEGIN') == ('@value' == 'pem')"
        },
        creates=True,
        tags="key-pair",
    ),
    "ImportKeyPair": creation(
        "KeyName=@new_name PublicKeyMaterial=@public_key",
        "key",
        "key-pair",
        moved="PublicKeyMaterial=PublicKey",
    ),
    "DescribeKeyPairs": Baseline(
        "@key",
        forms=["KeyNames=@key_name", "KeyPairIds=@key"],
        moved="KeyNames=KeyPairs.KeyName KeyPairIds=KeyPairs.KeyPairId",
        shows={"IncludePublicKey": "(KeyPairs[0].PublicKey != null) == `@value`"},
    ),
    "DeleteKeyPair": deletion(
        "KeyPairId=@key", "key", "-KeyPairId KeyName=@key_name @key"
    ),
    "CreateVolume": creation(
        "AvailabilityZone=@zone Size=1",
        "volume",
        "volume",
        "-AvailabilityZone AvailabilityZoneId=@zone",
    ),
    "DescribeVolumes": listing("Volumes", "VolumeIds=@attached"),
    "AttachVolume": Baseline(
        f"VolumeId=@volume {ONE} Device=/dev/sdg", "volume", moved="=Attachments"
    ),
    "DetachVolume": Baseline(
        "VolumeId=@attached",
        "volume",
        [ONE, "Device=/dev/sdf"],
        "=Attachments",
        then="State == 'available'",
        removes=True,
    ),
    "ModifyVolume": Baseline("VolumeId=@volume", "volume"),
    "DescribeVolumesModifications": listing(
        "VolumesModifications", "VolumeIds=@volume"
    ),
    "DeleteVolume": deletion("VolumeId=@volume", "volume"),
    "CreateSnapshot": creation("VolumeId=@volume", "new_snapshot", "snapshot"),
    "DescribeSnapshots": Baseline(
        "@snapshot",
        forms=[
            "SnapshotIds=@snapshot",
            "OwnerIds=@account",
            "RestorableByUserIds=@account",
        ],
        moved="=Snapshots SnapshotIds=Snapshots.SnapshotId OwnerIds=Snapshots.OwnerId RestorableByUserIds=Snapshots.OwnerId",
    ),
    "DeleteSnapshot": deletion("SnapshotId=@snapshot", "new_snapshot"),
    "sts:GetCallerIdentity": Baseline(),
    "ssm:GetParameter": Baseline("Name=/nube/image/micro", moved="=Parameter"),
    "ssm:GetParameters": Baseline(
        "Names=/nube/image/micro", moved="Names=Parameters.Name"
    ),
    "autoscaling:CreateAutoScalingGroup": creation(
        FLEET,
        "fleet",
        "",
        *FLEET_FORMS,
        f"-LaunchTemplate {ONE}",
        FLEET_TAG.replace("@fleet", "@fleet_name"),
    ),
    "autoscaling:UpdateAutoScalingGroup": Baseline(
        "AutoScalingGroupName=@fleet",
        "fleet",
        [*FLEET_FORMS, "AvailabilityZones=zone-1"],
    ),
    "autoscaling:SetDesiredCapacity": Baseline(
        "AutoScalingGroupName=@fleet DesiredCapacity=1", "fleet"
    ),
    "autoscaling:SetInstanceProtection": Baseline(
        "AutoScalingGroupName=@fleet InstanceIds=@member ProtectedFromScaleIn=false",
        "fleet",
        moved="InstanceIds=Instances.InstanceId ProtectedFromScaleIn=Instances.ProtectedFromScaleIn",
    ),
    "autoscaling:DescribeAutoScalingGroups": Baseline(
        "@member @fleet_tag",
        forms=[
            "AutoScalingGroupNames=@fleet",
            "Filters.Name=tag-key Filters.Values=team",
        ],
        moved="AutoScalingGroupNames=AutoScalingGroups.AutoScalingGroupName",
        shows={"IncludeInstances": "!(AutoScalingGroups[0].Instances) != `@value`"},
    ),
    "autoscaling:DescribeScalingActivities": listing(
        "Activities", "ActivityIds=@activity", "AutoScalingGroupName=@fleet"
    ),
    "autoscaling:DeleteAutoScalingGroup": deletion(
        "AutoScalingGroupName=@fleet", "fleet"
    ),
    "autoscaling:CreateOrUpdateTags": Baseline(FLEET_TAG, "fleet"),
    "autoscaling:DeleteTags": Baseline(
        f"{FLEET_TAG} @fleet_tag", "fleet", then="Tags == `[]`", removes=True
    ),
    "autoscaling:AttachLoadBalancerTargetGroups": Baseline(BALANCED, "fleet"),
    "autoscaling:DetachLoadBalancerTargetGroups": Baseline(
        f"{BALANCED} @balanced", "fleet", then="TargetGroupARNs == `[]`", removes=True
    ),
    "autoscaling:DescribeLoadBalancerTargetGroups": Baseline(
        "AutoScalingGroupName=@fleet @balanced",
        shows={
            "AutoScalingGroupName": "LoadBalancerTargetGroups[0].LoadBalancerTargetGroupARN == '@targets'"
        },
    ),
    "autoscaling:StartInstanceRefresh": creation(
        "AutoScalingGroupName=@fleet", "refresh"
    ),
    "autoscaling:DescribeInstanceRefreshes": Baseline(
        "AutoScalingGroupName=@fleet @refresh",
        forms=["InstanceRefreshIds=@refresh"],
        moved="=InstanceRefreshes InstanceRefreshIds=InstanceRefreshes.InstanceRefreshId",
    ),
    "autoscaling:CreateLaunchConfiguration": Baseline(
        CONFIGURATION,
        "configuration",
        [*LAUNCH_FORMS[:2], "KeyName=@key_name @key", "SecurityGroups=@group"],
        shows={"UserData": HAS_USER_DATA},
        creates=True,
    ),
    "autoscaling:DescribeLaunchConfigurations": listing(
        "LaunchConfigurations", "LaunchConfigurationNames=@configuration"
    ),
    "autoscaling:DeleteLaunchConfiguration": deletion(
        "LaunchConfigurationName=@configuration", "configuration"
    ),
    "autoscaling:PutScalingPolicy": creation(POLICY, "policy"),
    "autoscaling:DescribePolicies": listing(
        "ScalingPolicies",
        "AutoScalingGroupName=@fleet",
        "PolicyNames=load",
        "PolicyTypes=TargetTrackingScaling",
        needs="@policy",
    ),
    "autoscaling:DeletePolicy": deletion(
        "AutoScalingGroupName=@fleet PolicyName=load @policy", "policy"
    ),
}
