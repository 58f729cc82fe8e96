# A VM with a public address and a data volume in its own VPC. See docs/guides/ec2.md.

terraform {
  required_providers {
    aws = {
      source  = "hashicorp/aws"
      version = "~> 6.46"
    }
  }
}

# The endpoint, the region and the key come from `cloudctl aws env`.
provider "aws" {
  default_tags {
    tags = var.tags
  }
}

variable "public_key_file" {
  default = "~/.ssh/id_ed25519.pub"
}

variable "image" {
  default = "micro"
}

variable "instance_type" {
  default = "t3.micro"
}

variable "open_ports" {
  type    = set(number)
  default = [22, 80]
}

variable "tags" {
  type    = map(string)
  default = { project = "example" }
}

data "aws_availability_zones" "all" {
  state = "available"
}

data "aws_ami" "image" {
  most_recent = true

  # Only the project itself and the operator can add to the images that a project sees.
  allow_unsafe_filter = true

  filter {
    name   = "name"
    values = [var.image]
  }
}

resource "aws_vpc" "main" {
  cidr_block = "10.20.0.0/16"
  tags       = { Name = "example" }
}

resource "aws_subnet" "public" {
  vpc_id            = aws_vpc.main.id
  cidr_block        = "10.20.1.0/24"
  availability_zone = data.aws_availability_zones.all.names[0]
}

resource "aws_internet_gateway" "main" {
  vpc_id = aws_vpc.main.id
}

resource "aws_route_table" "public" {
  vpc_id = aws_vpc.main.id
}

resource "aws_route" "internet" {
  route_table_id         = aws_route_table.public.id
  destination_cidr_block = "0.0.0.0/0"
  gateway_id             = aws_internet_gateway.main.id
}

resource "aws_route_table_association" "public" {
  subnet_id      = aws_subnet.public.id
  route_table_id = aws_route_table.public.id
}

resource "aws_security_group" "web" {
  name        = "web"
  description = "Public services"
  vpc_id      = aws_vpc.main.id

  dynamic "ingress" {
    for_each = var.open_ports
    content {
      description = "Port ${ingress.value}"
      protocol    = "tcp"
      from_port   = ingress.value
      to_port     = ingress.value
      cidr_blocks = ["0.0.0.0/0"]
    }
  }

  egress {
    protocol    = "-1"
    from_port   = 0
    to_port     = 0
    cidr_blocks = ["0.0.0.0/0"]
  }
}

resource "aws_key_pair" "me" {
  key_name   = "example"
  public_key = file(pathexpand(var.public_key_file))
}

resource "aws_instance" "web" {
  ami                    = data.aws_ami.image.id
  instance_type          = var.instance_type
  subnet_id              = aws_subnet.public.id
  vpc_security_group_ids = [aws_security_group.web.id]
  key_name               = aws_key_pair.me.key_name
  tags                   = { Name = "web" }

  user_data = <<-END
    #!/bin/sh
    echo 'Hello from OpenTofu' >/srv/hello
  END
}

resource "aws_eip" "web" {
  domain     = "vpc"
  instance   = aws_instance.web.id
  depends_on = [aws_internet_gateway.main]
}

resource "aws_ebs_volume" "data" {
  availability_zone = aws_subnet.public.availability_zone
  size              = 2
}

resource "aws_volume_attachment" "data" {
  device_name = "/dev/sdf"
  volume_id   = aws_ebs_volume.data.id
  instance_id = aws_instance.web.id
}

output "instance_id" {
  value = aws_instance.web.id
}

output "public_ip" {
  value = aws_eip.web.public_ip
}
