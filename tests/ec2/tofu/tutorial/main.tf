# The resources of the usual tutorials: looked-up and literal AMIs, the default VPC, a launch
# configuration, and both kinds of load balancers. The variant has another page and other ports.

variable "changed" { type = bool }

provider "aws" {
  region = "us-east-2"
  default_tags { tags = { course = "clouds" } }
}

locals {
  page   = var.changed ? "second" : "first"
  script = "#!/bin/sh\nmkdir -p /var/tmp/www; echo %s >/var/tmp/www/index.html; httpd -p 8080 -h /var/tmp/www </dev/null >/dev/null 2>&1\n"
}

data "aws_ami" "ubuntu" {
  most_recent = true
  owners      = ["099720109477"]
  filter {
    name   = "name"
    values = ["ubuntu/images/hvm-ssd-gp3/ubuntu-noble-24.04-amd64-server-*"]
  }
}

data "aws_ami" "amazon" {
  owners     = ["amazon"]
  name_regex = "^al2023-ami-2023.*x86_64$"
}

data "aws_vpc" "default" { default = true }

data "aws_subnets" "default" {
  filter {
    name   = "vpc-id"
    values = [data.aws_vpc.default.id]
  }
}

resource "aws_default_subnet" "second" { availability_zone = "us-east-2b" }

resource "aws_security_group" "front" {
  ingress {
    protocol    = "tcp"
    from_port   = 80
    to_port     = 80
    cidr_blocks = ["0.0.0.0/0"]
  }
  egress {
    protocol    = "-1"
    from_port   = 0
    to_port     = 0
    cidr_blocks = ["0.0.0.0/0"]
  }
}

resource "aws_security_group" "members" {
  ingress {
    protocol        = "tcp"
    from_port       = 8080
    to_port         = 8080
    security_groups = [aws_security_group.front.id]
  }
}

resource "aws_launch_configuration" "web" {
  image_id        = "ami-0123456789abcdef0"
  instance_type   = "t3.micro"
  security_groups = [aws_security_group.members.id]
  user_data       = format(local.script, local.page)
  lifecycle { create_before_destroy = true }
}

resource "aws_autoscaling_group" "web" {
  launch_configuration = aws_launch_configuration.web.name
  vpc_zone_identifier  = data.aws_subnets.default.ids
  target_group_arns    = [aws_lb_target_group.web.arn]
  health_check_type    = "ELB"
  min_size             = 1
  max_size             = 2
  instance_refresh {
    strategy = "Rolling"
    preferences { min_healthy_percentage = 50 }
  }
}

resource "aws_lb" "web" {
  name            = "web"
  subnets         = data.aws_subnets.default.ids
  security_groups = [aws_security_group.front.id]
  idle_timeout    = var.changed ? 120 : 60
}

resource "aws_lb_target_group" "web" {
  name                 = "web"
  port                 = 8080
  protocol             = "HTTP"
  vpc_id               = data.aws_vpc.default.id
  deregistration_delay = 2
  health_check {
    path              = var.changed ? "/index.html" : "/"
    matcher           = "200"
    interval          = 5
    timeout           = 3
    healthy_threshold = 2
  }
}

resource "aws_lb_listener" "web" {
  load_balancer_arn = aws_lb.web.arn
  port              = 80
  protocol          = "HTTP"
  default_action {
    type = "fixed-response"
    fixed_response {
      content_type = "text/plain"
      message_body = "Nothing is here."
      status_code  = 404
    }
  }
}

resource "aws_lb_listener_rule" "web" {
  listener_arn = aws_lb_listener.web.arn
  priority     = var.changed ? 20 : 10
  condition {
    path_pattern { values = ["*"] }
  }
  action {
    type             = "forward"
    target_group_arn = aws_lb_target_group.web.arn
  }
}

# A single server in a VPC of its own, with an interface that exists before it.

resource "aws_vpc" "lab" { cidr_block = "10.42.0.0/16" }

resource "aws_internet_gateway" "lab" { vpc_id = aws_vpc.lab.id }

resource "aws_route_table" "lab" {
  vpc_id = aws_vpc.lab.id
  route {
    cidr_block = "0.0.0.0/0"
    gateway_id = aws_internet_gateway.lab.id
  }
  route {
    ipv6_cidr_block = "::/0"
    gateway_id      = aws_internet_gateway.lab.id
  }
}

resource "aws_subnet" "lab" {
  vpc_id     = aws_vpc.lab.id
  cidr_block = "10.42.1.0/24"
}

resource "aws_route_table_association" "lab" {
  subnet_id      = aws_subnet.lab.id
  route_table_id = aws_route_table.lab.id
}

resource "aws_security_group" "lab" {
  vpc_id = aws_vpc.lab.id
  ingress {
    protocol    = "tcp"
    from_port   = 8080
    to_port     = 8080
    cidr_blocks = ["0.0.0.0/0"]
  }
}

resource "aws_network_interface" "single" {
  subnet_id       = aws_subnet.lab.id
  private_ips     = ["10.42.1.50"]
  security_groups = [aws_security_group.lab.id]
}

resource "aws_eip" "single" {
  network_interface         = aws_network_interface.single.id
  associate_with_private_ip = "10.42.1.50"
  depends_on                = [aws_internet_gateway.lab]
}

resource "aws_instance" "single" {
  ami           = data.aws_ami.ubuntu.id
  instance_type = "t3.micro"
  user_data     = format(local.script, "single")
  network_interface {
    device_index         = 0
    network_interface_id = aws_network_interface.single.id
  }
}

resource "aws_lb" "single" {
  name               = "single"
  load_balancer_type = "network"
  subnets            = [aws_subnet.lab.id]
  depends_on         = [aws_internet_gateway.lab]
}

resource "aws_lb_target_group" "single" {
  name     = "single"
  port     = 8080
  protocol = "TCP"
  vpc_id   = aws_vpc.lab.id
  health_check {
    protocol          = "TCP"
    interval          = 5
    timeout           = 3
    healthy_threshold = 2
  }
}

resource "aws_lb_target_group_attachment" "single" {
  target_group_arn = aws_lb_target_group.single.arn
  target_id        = aws_instance.single.id
  port             = 8080
}

resource "aws_lb_listener" "single" {
  count             = 2
  load_balancer_arn = aws_lb.single.arn
  port              = (var.changed ? 90 : 80) + count.index
  protocol          = "TCP"
  default_action {
    type             = "forward"
    target_group_arn = aws_lb_target_group.single.arn
  }
}

output "amazon_linux" { value = data.aws_ami.amazon.description }

# Each URL with the page that it must serve.
output "pages" {
  value = merge(
    {
      "http://${aws_lb.web.dns_name}"           = local.page
      "http://${aws_eip.single.public_ip}:8080" = "single"
    },
    { for listener in aws_lb_listener.single : "http://${aws_lb.single.dns_name}:${listener.port}" => "single" },
  )
}
