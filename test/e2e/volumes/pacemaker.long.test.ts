// Gives fence_shoal to Pacemaker's own programs: `pcs` checks its metadata, and the fencing daemon runs
// it. The daemon runs stand-alone in a mount namespace, so no Corosync cluster is needed.
import { mkdirSync, readFileSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { packageRoot } from '../../../src/common/version.ts'
import { before } from '../../helpers/before.ts'
import { apiOf, exportAt } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { unpackedTree } from '../../helpers/debian.ts'
import { codeBlocks } from '../../helpers/guide.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { requireRoot } from '../../helpers/require-root.ts'

requireRoot('a mount namespace')
const test = suite('fence_shoal under Pacemaker')
const demo = new DemoCluster()
const usr = join(demo.dir, 'usr')
before(test, async () => {
  await demo.up('--no-volume')
  await demo.json('p1', 'volume', 'create', 'gfs', '--size', '64MiB', '--shared')
  for (const { server } of demo.peers)
    await exportAt(apiOf(server), 'gfs', { limitMs: hangGuardMs })
  mkdirSync(join(usr, 'sbin'), { recursive: true })
  symlinkSync(join(packageRoot, 'bin/fence_shoal'), join(usr, 'sbin/fence_shoal'))
})
test.after(() => demo.down())

test("pcs accepts the guide's command, and rejects one without volumes", async () => {
  const command = codeBlocks('docs/operating/shared-volumes.md', 'Fencing a peer')[1]!
  const onFile = command.replace('pcs', `pcs -f ${demo.dir}/cib.xml`)
  const refused = await withPacemaker(`! ${onFile.trim().replace('volumes=gfs', '')} 2>&1`)
  assert.match(refused, "option 'volumes' is missing")
  await withPacemaker(onFile)
  assert.match(readFileSync(join(demo.dir, 'cib.xml'), 'utf8'), 'type="fence_shoal"')
})

test('the fencing daemon monitors the device, and turns a reboot into a fence', async () => {
  const options = `--agent fence_shoal -o volumes=gfs -o server=${demo.peer('p2').server}`
  const output = await withPacemaker(`
    /usr/lib/pacemaker/pacemaker-fenced --stand-alone -V >&2 &
    for try in $(seq 60); do stonith_admin --list-registered >/dev/null && break; sleep 1; done
    stonith_admin --validate ${options}
    stonith_admin --register shoal ${options}
    stonith_admin --query shoal
    stonith_admin --list-targets shoal
    stonith_admin --reboot p1
    stonith_admin --fence p1
    ! stonith_admin --fence p9 --timeout 10`)
  assert.match(output, /p1\s+p2\s+p3/)
  const shown = await apiOf(demo.peer('p2').server).call('volume.show', { params: { name: 'gfs' } })
  assert.equal(shown.attachments.map(one => one.peer).toSorted(), ['p2', 'p3'])
  assert.equal(shown.fencing, [])
})

/** Runs a script on a system that has Pacemaker and the agent installed, and returns its output. */
function withPacemaker(script: string): Promise<string> {
  const packages = unpackedTree('pacemaker', 'pacemaker-cli-utils', 'pcs')
  const setup = `
    mount -t overlay -o lowerdir=${usr}:${packages}/usr:/usr overlay /usr
    for dir in /run /dev/shm /var/lib /var/log; do mount -t tmpfs tmpfs $dir; done
    { cat /etc/passwd; echo hacluster:x:189:189::/:/bin/false; } >/run/passwd
    { cat /etc/group; echo haclient:x:189:; } >/run/group
    for name in passwd group; do mount --bind /run/$name /etc/$name; done`
  const namespaces = ['--mount', '--net', '--pid', '--mount-proc', '--kill-child']
  return tool('unshare', ...namespaces, 'sh', '-ec', `${setup}\n${script}`)
}

test.run()
