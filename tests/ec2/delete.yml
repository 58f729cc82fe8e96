- name: Delete what create.yml created
  hosts: localhost
  gather_facts: false
  module_defaults:
    group/amazon.aws.aws:
      endpoint_url: "{{ lookup('env', 'AWS_ENDPOINT_URL') }}"
  vars:
    vpc: "{{ nets.vpcs[0].id }}"
  tasks:
    - amazon.aws.ec2_vpc_net_info:
        filters: { "tag:Name": site }
      register: nets
    - amazon.aws.ec2_vol_info:
        filters: { "tag:Name": data }
      register: data
    - amazon.aws.ec2_eip_info:
      register: elastic
    - amazon.aws.ec2_eip:
        device_id: "{{ elastic.addresses[0].instance_id }}"
        public_ip: "{{ elastic.addresses[0].public_ip }}"
        in_vpc: true
        release_on_disassociation: true
        state: absent
    - amazon.aws.ec2_instance:
        filters: { "tag:role": web }
        state: absent
    - amazon.aws.ec2_vol: { id: "{{ data.volumes[0].id }}", state: absent }
    - amazon.aws.ec2_key: { name: deploy, state: absent }
    - amazon.aws.ec2_security_group: { name: web, vpc_id: "{{ vpc }}", state: absent }
    - amazon.aws.ec2_vpc_route_table:
        vpc_id: "{{ vpc }}"
        tags: { Name: public }
        state: absent
    - amazon.aws.ec2_vpc_igw: { vpc_id: "{{ vpc }}", state: absent }
    - amazon.aws.ec2_vpc_subnet: { vpc_id: "{{ vpc }}", cidr: 10.30.1.0/24, state: absent }
    - amazon.aws.ec2_vpc_net: { vpc_id: "{{ vpc }}", state: absent }
