# An instance with many of the options that Nube accepts, and one from a launch template.

variable "changed" { type = bool }

provider "aws" { region = "eu-west-1" }

data "aws_ssm_parameter" "image" {
  name = "/aws/service/ami-amazon-linux-latest/al2023-ami-kernel-default-x86_64"
}

data "aws_ami" "newest" {
  owners      = ["amazon"]
  most_recent = true
}

data "aws_ec2_instance_type" "chosen" {
  instance_type = var.changed ? "t3.small" : "t3.micro"
}

resource "aws_ebs_volume" "blank" {
  availability_zone = "eu-west-1b"
  size              = 1
  type              = "gp2"
}

resource "aws_ebs_snapshot" "blank" { volume_id = aws_ebs_volume.blank.id }

resource "aws_instance" "full" {
  ami                                  = data.aws_ssm_parameter.image.insecure_value
  instance_type                        = data.aws_ec2_instance_type.chosen.instance_type
  availability_zone                    = "eu-west-1b"
  private_ip                           = "10.0.0.77"
  tenancy                              = "default"
  monitoring                           = !var.changed
  ebs_optimized                        = true
  hibernation                          = false
  disable_api_stop                     = false
  disable_api_termination              = !var.changed
  enable_primary_ipv6                  = false
  ipv6_address_count                   = 0
  instance_initiated_shutdown_behavior = var.changed ? "stop" : "terminate"
  user_data                            = "#!/bin/sh\ntrue\n"
  tags                                 = { Name = "full" }
  enclave_options { enabled = false }
  maintenance_options { auto_recovery = "default" }
  private_dns_name_options { hostname_type = "ip-name" }
  credit_specification { cpu_credits = var.changed ? "unlimited" : "standard" }
  capacity_reservation_specification {
    capacity_reservation_preference = var.changed ? "open" : "none"
  }
  metadata_options {
    http_tokens                 = var.changed ? "required" : "optional"
    http_put_response_hop_limit = 2
  }
  root_block_device {
    volume_size = 2
    volume_type = "gp2"
    tags        = { Name = "root" }
  }
  ebs_block_device {
    device_name = "/dev/sdf"
    volume_size = 1
    volume_type = "gp3"
    iops        = 3000
    throughput  = 125
    tags        = { Name = "scratch" }
  }
  ebs_block_device {
    device_name = "/dev/sdg"
    snapshot_id = aws_ebs_snapshot.blank.id
  }
  lifecycle {
    postcondition {
      condition     = self.public_dns != ""
      error_message = "The default subnet gave no public name."
    }
  }
}

resource "aws_launch_template" "plain" {
  image_id      = data.aws_ami.newest.id
  instance_type = "t3.micro"
  block_device_mappings {
    device_name = "/dev/sda1"
    ebs { volume_size = 2 }
  }
}

resource "aws_instance" "plain" {
  launch_template { id = aws_launch_template.plain.id }
}
