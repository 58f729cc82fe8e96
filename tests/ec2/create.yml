# The modules read the endpoint and the key from the environment of `cloudctl aws env`.
- name: Create a server in its own VPC
  hosts: localhost
  gather_facts: false
  module_defaults:
    group/amazon.aws.aws:
      endpoint_url: "{{ lookup('env', 'AWS_ENDPOINT_URL') }}"
  tasks:
    - amazon.aws.aws_az_info:
      register: zones
    - amazon.aws.ec2_ami_info:
        filters: { name: micro }
      register: images
    - amazon.aws.ec2_vpc_net:
        name: site
        cidr_block: 10.30.0.0/16
      register: net
    - amazon.aws.ec2_vpc_subnet:
        vpc_id: "{{ net.vpc.id }}"
        cidr: 10.30.1.0/24
        az: "{{ zones.availability_zones[0].zone_name }}"
      register: public
    - amazon.aws.ec2_vpc_igw:
        vpc_id: "{{ net.vpc.id }}"
      register: gateway
    - amazon.aws.ec2_vpc_route_table:
        vpc_id: "{{ net.vpc.id }}"
        tags: { Name: public }
        subnets: ["{{ public.subnet.id }}"]
        routes:
          - { dest: 0.0.0.0/0, gateway_id: "{{ gateway.gateway_id }}" }
    - amazon.aws.ec2_security_group:
        name: web
        description: Web servers
        vpc_id: "{{ net.vpc.id }}"
        rules:
          - { proto: tcp, ports: [22, 80], cidr_ip: 0.0.0.0/0, rule_desc: Public }
      register: group
    - amazon.aws.ec2_key:
        name: deploy
        key_type: ed25519
        file_name: deploy.pem
    - amazon.aws.ec2_instance:
        name: web
        state: running
        image_id: "{{ images.images[0].image_id }}"
        instance_type: t3.micro
        key_name: deploy
        vpc_subnet_id: "{{ public.subnet.id }}"
        security_groups: ["{{ group.group_id }}"]
        tags: { role: web }
      register: server
    - amazon.aws.ec2_eip:
        device_id: "{{ server.instance_ids[0] }}"
        in_vpc: true
    - amazon.aws.ec2_vol:
        name: data
        instance: "{{ server.instance_ids[0] }}"
        volume_size: 1
        device_name: /dev/sdf
