"""Prints as JSON what cloudbase-init reads from a copy of a config drive's files."""

import json
import sys

from cloudbaseinit.metadata.services.configdrive import ConfigDriveService

service = ConfigDriveService()
# `load` would find the drive and copy its files, through the API of Windows.
service._metadata_path = sys.argv[1]
details = service.get_network_details_v2()
found = {
    "id": service.get_instance_id(),
    "name": service.get_host_name(),
    "keys": service.get_public_keys(),
    "user": service.get_admin_username(),
    "password": service.get_admin_password(),
    "user_data": service.get_decoded_user_data().decode(),
    "links": [it._asdict() for it in details.links],
    "networks": [it._asdict() for it in details.networks],
}
print(json.dumps(found))
