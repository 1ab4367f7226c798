"""Does a hosting panel's work without the CLI, through a client from openapi-python-client.

test/e2e/tasks/generated-client.long.test.ts runs it, with the package `shoal_client` on its path.
"""

import json
import ssl
import sys
import time

from shoal_client import AuthenticatedClient, models
from shoal_client.api.backup import backup_create, backup_restore
from shoal_client.api.backup_target import backup_target_add, backup_target_show
from shoal_client.api.cluster_file import cluster_file_dump, cluster_file_plan
from shoal_client.api.disk import disk_list, disk_replace
from shoal_client.api.import_ import import_download
from shoal_client.api.status import status_show
from shoal_client.api.task import task_show
from shoal_client.api.volume import volume_clone, volume_label, volume_list, volume_show

given = json.loads(sys.argv[1])
client = AuthenticatedClient(
    given["url"], token=given["token"], verify_ssl=ssl.create_default_context(cafile=given["ca"])
)


def call(operation, *names, **fields):
    reply = operation.sync(*names, client=client, **fields)
    assert reply is not None and not isinstance(reply, models.Problem), reply
    return reply


def finish(started):
    """Waits for the task that a reply names. The test limits the time."""
    while not (task := call(task_show, started.task)).ended_at:
        time.sleep(0.2)
    assert task.state == "done", task


request = models.ImportDownloadRequest(volume="image", url=given["image"], snapshot="base")
finish(call(import_download, body=request))

[clone] = call(volume_clone, "image@base", body=models.NewClones(names=["vm"]))
assert isinstance(clone, models.Volume) and clone.changed
labels = models.LabelChanges(labels=models.StringOrNullMap.from_dict({"customer": "7"}))
assert [call(volume_label, "vm", body=labels).changed for _ in range(2)] == [True, False]
assert [one.name for one in call(volume_list, id=clone.id)] == ["vm"]

request = models.BackupTargetAddRequest(name="nas", url=given["target"], encrypt=False)
call(backup_target_add, body=request)
assert call(backup_target_show, "nas").url == given["target"]
finish(call(backup_create, body=models.BackupCreateRequest(volume="vm", target="nas")))
request = models.BackupRestoreRequest(target="nas", volume="vm", name="restored")
finish(call(backup_restore, body=request))

[old] = [one for one in call(disk_list) if one.peer == "p2"]
request = models.DiskReplaceRequest(path=given["drive"], size=old.size, dry_run=True)
if confirmation := call(disk_replace, old.id, body=request).confirmation:
    request.confirm = confirmation
request.dry_run = False
finish(call(disk_replace, old.id, body=request))

missing = volume_show.sync("none", client=client)
assert isinstance(missing, models.Problem) and missing.code == "not_found"
request = models.ClusterFilePlanRequest(file=call(cluster_file_dump).file)
assert call(cluster_file_plan, body=request).changes == []
assert call(status_show).cluster.name == "demo"
