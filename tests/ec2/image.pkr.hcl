# packer build -var "endpoint=$AWS_ENDPOINT_URL" image.pkr.hcl

variable "endpoint" {
  type = string
}

source "amazon-ebs" "micro" {
  custom_endpoint_ec2         = var.endpoint
  region                      = "us-east-1"
  instance_type               = "t3.micro"
  associate_public_ip_address = true
  ssh_username                = "root"
  ami_name                    = "Built by Packer"
  ami_description             = "micro with one more file"
  tags                        = { builder = "packer" }

  # Without a subnet, Packer does not ask for the public address.
  subnet_filter {
    filters = { default-for-az = "true" }
  }

  source_ami_filter {
    owners  = ["self"]
    filters = { name = "micro" }
  }
}

build {
  sources = ["source.amazon-ebs.micro"]

  provisioner "shell" {
    inline = ["echo by Packer >/srv/built"]
  }

  post-processor "manifest" {}
}
